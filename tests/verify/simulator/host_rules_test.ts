import { describe, it } from "node:test";
import { RaftError } from "../../../src/contracts/errors.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { Tombstones } from "../../../src/host/startup/tombstones.ts";
import type { ProtocolFaultKind } from "../../../src/simulator/options/options.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import { replace } from "../../support/simulator/replace.ts";
import {
  type BuiltinOverrides,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";

/**
 * Operators that use the public API. The only faults are pauses and isolated
 * leaders.
 */
const OPERATORS: BuiltinOverrides = {
  members: 3,
  groups: 1,
  ticks: 600,
  host: { realParts: false },
  clients: { count: 2, thinkMs: 200, timeoutMs: 1_000 },
  faults: { kinds: ["pause", "isolateLeader"], gapMs: 1_000, lastMs: 2_000 },
  tail: "all",
};

/** A deliberate bug, which replaces a method of a class. */
interface Bug {
  readonly wrong: string;
  /** A part of the failure's message. */
  readonly message: string;
  readonly kinds: readonly ProtocolFaultKind[];
  /** Replaces a method. Returns a function that restores it. */
  readonly patch: () => () => void;
}

const { prototype } = LocalGroup;
const never = () => new Promise<never>(() => {});

const BUGS: readonly Bug[] = [
  {
    wrong: "reads that always time out",
    message: "No read was answered",
    kinds: [],
    patch: () =>
      replace(prototype, "read", () => {
        const error = new RaftError("timeout", "Cannot read");
        return Promise.reject(error);
      }),
  },
  {
    wrong: "a transfer of leadership without a deadline",
    message: "has not settled a transfer",
    kinds: ["transfer"],
    patch: () => replace(prototype, "transferLeadership", never),
  },
  {
    wrong: "a snapshot without a deadline",
    message: "has not settled a snapshot",
    kinds: ["snapshot"],
    patch: () => replace(prototype, "snapshot", never),
  },
  {
    wrong: "a backup without a deadline",
    message: "has not settled a backup",
    kinds: ["snapshot"],
    patch: () => replace(prototype, "backup", never),
  },
  {
    wrong: "a membership change without a deadline",
    message: "has not settled a change",
    kinds: ["addLearner"],
    patch: () => replace(prototype, "changeMembership", never),
  },
  {
    wrong: "an error after the operators have stopped",
    message: "too late",
    kinds: ["addLearner"],
    patch: () => {
      const original = prototype.changeMembership;
      return replace(
        prototype,
        "changeMembership",
        function (this: typeof prototype, change, options = {}) {
          const { signal, timeoutMs = 0 } = options;
          // Patch only calls with a long timeout. Short ones would miss their
          // deadlines first, and fail the run for the wrong reason.
          if (timeoutMs < 1_000) {
            return original.call(this, change, options);
          }
          return new Promise((_, reject) => {
            const fail = () => reject(new Error("too late"));
            signal?.addEventListener("abort", fail);
          });
        },
      );
    },
  },
  {
    wrong: "a membership change that is in force and reported as notAppended",
    message: "was rejected as not appended",
    kinds: ["addLearner"],
    patch: () => {
      const original = prototype.changeMembership;
      return replace(
        prototype,
        "changeMembership",
        async function (this: typeof prototype, change, options) {
          await original.call(this, change, options);
          const outcome = "notAppended";
          throw new RaftError("timeout", "Cannot change", { outcome });
        },
      );
    },
  },
  {
    wrong: "a member that always reports an age of 0",
    message: "reports an age of 0 ms",
    kinds: [],
    patch: () => {
      const original = prototype.status;
      return replace(prototype, "status", function (this: typeof prototype) {
        return { ...original.call(this), staleMs: 0 };
      });
    },
  },
  {
    wrong: "a member that is always ready",
    message: "is ready with applied index",
    kinds: [],
    patch: () => {
      const original = prototype.status;
      return replace(prototype, "status", function (this: typeof prototype) {
        return { ...original.call(this), ready: true };
      });
    },
  },
  {
    wrong: "a host that starts a destroyed member again",
    message: "after destroying it",
    kinds: ["remove", "addVoter"],
    patch: () => replace(Tombstones.prototype, "has", () => false),
  },
];

describe("Simulator", () => {
  for (const { kinds, message, patch, wrong } of BUGS) {
    it(`detects ${wrong}`, async () => {
      const protocol = { byApi: true, gapMs: 1_000, kinds };
      const overrides = { ...OPERATORS, protocol };
      const restore = patch();
      await findFailure(
        10,
        (seed) => runBuiltin({ seed, overrides }),
        (failure) => failure.message.includes(message),
      ).finally(restore);
    });
  }
});
