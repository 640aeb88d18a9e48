import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import type { Committed } from "../../../src/host/options.ts";
import type { CheckName } from "../../../src/simulator/base/violation.ts";
import type { SimOverrides } from "../../../src/simulator/mod.ts";
import { adding } from "../../support/simulator/adder.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import { replace } from "../../support/simulator/replace.ts";
import { runBuiltin } from "../../support/simulator/run_builtin.ts";
import { simulateChecked } from "../../support/simulator/checks/protocol.ts";

/** Clients that write one command at a time, without sessions. */
const WRITERS: SimOverrides = {
  members: 3,
  groups: 1,
  ticks: 300,
  clients: { count: 4, thinkMs: 200, batchCount: 1, abortRate: 0 },
  sessions: { clientRate: 0 },
  faults: { kinds: ["clog"] },
  protocol: { kinds: [] },
};

type Propose = () => Promise<Committed<unknown>>;

/** Wrong responses of a host to proposals. */
const LIES: readonly {
  readonly check: CheckName;
  readonly wrong: string;
  readonly propose: (propose: Propose) => Promise<Committed<unknown>>;
}[] = [
  {
    check: "acknowledgedDurable",
    wrong: "a host that returns the index of another command",
    async propose(propose) {
      const { index, ...committed } = await propose();
      return { ...committed, index: index - 1 };
    },
  },
  {
    check: "acknowledgedDurable",
    wrong: "a host that returns the result of another command",
    propose: async (propose) => ({ ...await propose(), result: "another" }),
  },
  {
    check: "acknowledgedDurable",
    wrong: "a host that reports an appended command as not appended (H104)",
    async propose(propose) {
      await propose();
      const outcome = "notAppended";
      throw new RaftError("noLeader", "Cannot propose", { outcome });
    },
  },
  {
    check: "exactlyOnce",
    wrong: "a host that appends a command twice (H102)",
    async propose(propose) {
      await propose();
      return await propose();
    },
  },
];

describe("Simulated clients", () => {
  for (const { check, propose, wrong } of LIES) {
    it(`detect ${wrong} (${check})`, async () => {
      const { prototype } = LocalGroup;
      const original = prototype.propose;
      const restore = replace(
        prototype,
        "propose",
        function (this: typeof prototype, command, options) {
          return propose(() => original.call(this, command, options));
        },
      );
      const run = (seed: number) => runBuiltin({ seed, overrides: WRITERS });
      await findFailure(5, run, (failure) => failure.check === check)
        .finally(restore);
    });
  }

  it("stay within the event budget under heavy load", async () => {
    const { failure, okCount } = await simulateChecked({
      ...adding(),
      next: () => ({ type: "query", query: "sum" }),
      seed: 1,
      overrides: {
        ...WRITERS,
        members: 1,
        ticks: 6,
        clients: { ...WRITERS.clients, count: 100, thinkMs: 1 },
        host: { turnMs: 0, applyMs: 0 },
        protocol: { kinds: [], leaseRate: 0, staleRate: 1 },
      },
    });
    assertEquals(failure, undefined);
    assert(okCount > 50_000, `${okCount} answers`);
  });
});
