import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { RawNode } from "../../../src/core/raw_node.ts";
import type { Entry } from "../../../src/core/types.ts";
import type { SimOverrides } from "../../../src/simulator/mod.ts";
import type { CheckName } from "../../../src/simulator/base/violation.ts";
import type { SimFailure } from "../../../src/simulator/simulate.ts";
import type { SimHooks } from "../../../src/simulator/world/context.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";
import { changeMessages } from "../../support/simulator/hooks.ts";

/** One group without membership changes. */
const SHORT: SimOverrides = {
  ticks: 400,
  members: 3,
  groups: 1,
  protocol: { kinds: [] },
};

/** Returns the first failure of a short simulation with faulty hooks. */
function failureWith(
  hooks: SimHooks,
  isWanted?: (failure: SimFailure) => boolean,
): Promise<SimFailure> {
  const run = (seed: number) => runBuiltin({ seed, hooks, overrides: SHORT });
  return findFailure(12, run, isWanted);
}

interface BrokenPart {
  readonly check: CheckName;
  readonly wrong: string;
  readonly hooks: SimHooks;
}

const PARTS: readonly BrokenPart[] = [
  {
    check: "durableBeforeSent",
    wrong: "a host that never writes term and vote (H01)",
    hooks: {
      onReady: (_, ready) => ({ ...ready, hardState: undefined }),
    },
  },
  {
    check: "entryIds",
    wrong: "a host that writes entries in the wrong order",
    hooks: {
      onReady: (_, ready) => ({
        ...ready,
        entries: [...ready.entries].reverse(),
      }),
    },
  },
  {
    check: "logAccuracy",
    wrong: "a host that does not write the last entry of a batch",
    hooks: {
      onReady: (_, ready) => ({
        ...ready,
        entries: ready.entries.slice(0, -1),
      }),
    },
  },
  {
    check: "stateMachineSafety",
    wrong: "a host that applies an entry of another term",
    hooks: {
      onReady: (_, ready) => ({
        ...ready,
        committedEntries: ready.committedEntries.map((entry) => ({
          ...entry,
          term: entry.term + 1,
        })),
      }),
    },
  },
  {
    check: "stateMachineSafety",
    wrong: "a member that applies different entries than others (H37)",
    hooks: {
      onReady: (id, ready) => ({
        ...ready,
        committedEntries: ready.committedEntries.map((entry) =>
          id === 1 && entry.type === "command"
            ? { type: "noop", index: entry.index, term: entry.term }
            : entry
        ),
      }),
    },
  },
  {
    check: "readIndex",
    wrong: "a member that reads before its read index (H93)",
    hooks: {
      onReady: (_, ready) => ({
        ...ready,
        readStates: ready.readStates.map(({ context }) => ({
          context,
          index: 0,
        })),
      }),
    },
  },
  {
    check: "readIndex",
    wrong: "a leader that sends an uncommitted read index (H94)",
    hooks: {
      onReady: changeMessages((message) =>
        message.type === "readIndexResponse"
          ? { ...message, index: message.index + 1_000 }
          : message
      ),
    },
  },
  {
    check: "messageTruth",
    wrong:
      "heartbeats with a higher commit index than the follower's log (H28)",
    hooks: {
      onReady: changeMessages((message, core) =>
        message.type === "heartbeat"
          ? { ...message, commitIndex: core.commitIndex }
          : message
      ),
    },
  },
  {
    check: "messageTruth",
    wrong: "appends with a commit index that is not committed yet",
    hooks: {
      onReady: changeMessages((message) =>
        message.type === "appendEntries"
          ? { ...message, commitIndex: message.commitIndex + 1 }
          : message
      ),
    },
  },
  {
    check: "monotonicTerm",
    wrong: "a host that loses the term on a restart",
    hooks: {
      onRestore: (_, restored) => ({
        ...restored,
        hardState: {
          term: restored.termRuns.at(-1)?.term ?? 0,
          vote: null,
          commit: restored.hardState.commit,
        },
      }),
    },
  },
  {
    check: "coreInvariant",
    wrong: "a core that cannot start from the stored data",
    hooks: {
      onRestore: (_, restored) => ({ ...restored, termRuns: [] }),
    },
  },
];

describe("Simulator with a faulty host", () => {
  for (const { check, hooks, wrong } of PARTS) {
    it(`${check} detects ${wrong}`, async () => {
      await failureWith(hooks, (failure) => failure.check === check);
    });
  }

  it("reports missing and duplicated entries (H37)", async () => {
    const spoilers = [
      (entries: readonly Entry[]) => entries.slice(1),
      (entries: readonly Entry[]) => [...entries, ...entries.slice(-1)],
    ];
    for (const spoil of spoilers) {
      const { message } = await failureWith({
        onReady: (_, ready) => ({
          ...ready,
          committedEntries: spoil(ready.committedEntries),
        }),
      }, ({ kind }) => kind === "crash");
      assertStringIncludes(message, "expected entry");
    }
  });

  it("the convergence check detects followers that never commit", async () => {
    const { kind } = await failureWith({
      onReady: changeMessages((message) =>
        message.type === "heartbeat" || message.type === "appendEntries"
          ? { ...message, commitIndex: 0 }
          : message
      ),
    }, ({ check }) => check === "convergence");
    assertEquals(kind, "liveness");
  });

  it("reports an exception of the core as a crash, with its cause", async () => {
    const { cause, check, kind, message } = await failureWith({
      createCore: (options) => {
        const core = new RawNode(options);
        core.tick = () => {
          throw new TypeError("Cannot tick: deliberate failure");
        };
        return core;
      },
    });
    assertEquals([kind, check], ["crash", null]);
    assertStringIncludes(message, "deliberate failure");
    assert(cause instanceof Error && cause.cause instanceof TypeError);
  });
});
