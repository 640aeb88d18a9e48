/** Breaks the protocol, and searches seeds until a check notices. */
import { describe, it } from "node:test";
import { assert } from "@std/assert";
import { Raft } from "../../../src/core/raft.ts";
import { RawNode } from "../../../src/core/raw_node.ts";
import { Tracker } from "../../../src/core/tracker.ts";
import type { Entry, MemberId } from "../../../src/core/types.ts";
import { WitnessFilter } from "../../../src/core/witness_filter.ts";
import { Peers } from "../../../src/host/peers/peers.ts";
import type { SimulateOptions } from "../../../src/simulator/mod.ts";
import type { CheckName } from "../../../src/simulator/base/violation.ts";
import type { ProtocolFaultKind } from "../../../src/simulator/options/options.ts";
import {
  type RegisterList,
  RegisterMachine,
  type RegisterQuery,
  registerWorkload,
} from "../../support/simulator/workloads/registers.ts";
import { findFailure } from "../../support/simulator/fixtures.ts";
import {
  type BuiltinOverrides,
  type BuiltinRun,
  runBuiltin,
} from "../../support/simulator/run_builtin.ts";
import { changeMessages } from "../../support/simulator/hooks.ts";
import { simulateChecked } from "../../support/simulator/checks/protocol.ts";

const SEEDS = 25;

/** Options for runs with many protocol events and few other faults. */
const PUBLIC_BUSY = {
  members: 3,
  groups: 1,
  ticks: 600,
  protocol: {
    gapMs: 600,
    maxMembers: 7,
    maxIds: 11,
    snapshots: { everyCount: 5, trailingCount: 2, sendMs: 100 },
  },
} as const;

/** Only `runBuiltin` can call the core directly. */
const BUSY = {
  ...PUBLIC_BUSY,
  protocol: { ...PUBLIC_BUSY.protocol, byApi: false },
} as const;

const WORKLOAD = registerWorkload({
  keyCount: 2,
  readRate: 0.2,
  appendRate: 0.2,
  compareAndSetRate: 0,
  padBytes: 0,
  isDurable: false,
});

/** Runs seeds until one violates `check`. */
async function assertFinds<C, R, Q, A>(
  check: CheckName,
  run: Omit<BuiltinRun, "seed"> | Omit<SimulateOptions<C, R, Q, A>, "seed">,
): Promise<void> {
  await findFailure(
    SEEDS,
    (seed) =>
      "machine" in run
        ? simulateChecked({ overrides: PUBLIC_BUSY, ...run, seed })
        : runBuiltin({ overrides: BUSY, ...run, seed }),
    (failure) => failure.check === check,
  );
}

/** Replaces a method or a getter during `run`. */
async function withPatch(
  prototype: object,
  name: string,
  patch: PropertyDescriptor,
  run: () => Promise<void>,
): Promise<void> {
  const original = Object.getOwnPropertyDescriptor(prototype, name);
  assert(original !== undefined);
  Object.defineProperty(prototype, name, { ...original, ...patch });
  const check = RawNode.prototype.check;
  RawNode.prototype.check = () => {};
  try {
    await run();
  } finally {
    RawNode.prototype.check = check;
    Object.defineProperty(prototype, name, original);
  }
}

function busyWith(...kinds: ProtocolFaultKind[]): BuiltinOverrides {
  return { ...BUSY, protocol: { ...BUSY.protocol, kinds } };
}

describe("Simulator with a broken protocol", () => {
  it("confAgreement detects a member that ignores a configuration change", async () => {
    await assertFinds("confAgreement", {
      overrides: busyWith("addLearner", "addVoter"),
      hooks: {
        createCore: (options) => {
          const core = new RawNode(options);
          if (options.id === 2) core.applyConfChange = () => core.conf;
          return core;
        },
      },
    });
  });

  it("autopilot detects the removal of a healthy member (H86)", async () => {
    const overrides = {
      ...BUSY,
      members: 5,
      faults: { kinds: [] },
      protocol: { ...BUSY.protocol, kinds: [], byApi: true, autopilot: true },
    };
    await withPatch(
      Peers.prototype,
      "lastContactMs",
      { value: () => Infinity },
      () => assertFinds("autopilot", { overrides }),
    );
  });

  it("electionQuorum detects a candidate that wins with its first vote", async () => {
    const value = () => "won";
    await withPatch(
      Tracker.prototype,
      "voteResult",
      { value },
      () => assertFinds("electionQuorum", {}),
    );
  });

  it("leaderEligible detects a learner that campaigns (H12)", async () => {
    const overrides = busyWith("demote", "addLearner", "campaign");
    await withPatch(
      Raft.prototype,
      "promotable",
      { get: () => true },
      () => assertFinds("leaderEligible", { overrides }),
    );
  });

  it("commitOnQuorum detects a commit without a majority of the old voters (§4.3)", async () => {
    const quorumIndex = function (
      this: Tracker,
      acked: (id: MemberId) => number | undefined,
    ): number {
      const sorted = this.conf.voters.map((id) => acked(id) ?? 0)
        .sort((left, right) => right - left);
      return sorted[sorted.length >> 1] ?? 0;
    };
    const overrides = busyWith("replace", "addLearner");
    await withPatch(
      Tracker.prototype,
      "quorumIndex",
      { value: quorumIndex },
      () => assertFinds("commitOnQuorum", { overrides }),
    );
  });

  it("witnessPayload detects payloads that are sent to a witness (H89)", async () => {
    const of = (entries: readonly unknown[]) => ({ entries, bytes: 0 });
    const overrides = busyWith("addWitness");
    await withPatch(
      WitnessFilter.prototype,
      "strip",
      { value: of },
      () => assertFinds("witnessPayload", { overrides }),
    );
  });

  it("witnessPayload detects payloads that a witness stores (H89)", async () => {
    const filled = (entry: Entry): Entry => {
      const { type, term, index } = entry;
      const data = new Uint8Array(1);
      return type === "omitted"
        ? { type: "command", term, index, data }
        : entry;
    };
    await assertFinds("witnessPayload", {
      overrides: busyWith("addWitness"),
      hooks: {
        onReady: (_, ready) => ({
          ...ready,
          entries: ready.entries.map(filled),
        }),
      },
    });
  });

  it("messageTruth detects a removal notice to a member that was not removed (H80)", async () => {
    await assertFinds("messageTruth", {
      hooks: {
        onReady: changeMessages((message) =>
          message.type === "heartbeatResponse"
            ? {
              type: "removed",
              from: message.from,
              to: message.to,
              term: 0,
              reason: "removed",
              version: 1,
            }
            : message
        ),
      },
    });
  });

  it("stateMachineSafety detects a machine that keeps its old state on restore (H67)", async () => {
    class Keeping extends RegisterMachine {
      override async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
        if (this.checksum() === 0) return await super.restore(chunks);
        await new RegisterMachine().restore(chunks);
      }
    }
    await assertFinds("stateMachineSafety", {
      ...WORKLOAD,
      machine: () => new Keeping(),
      overrides: {
        ...PUBLIC_BUSY,
        faults: { kinds: ["partition"], gapMs: 2_000 },
      },
    });
  });

  it("leaseSafety detects a lease that never ends (H95)", async () => {
    const leaseUntil = function (this: RawNode): number {
      return this.role === "leader" ? Infinity : -Infinity;
    };
    await withPatch(
      RawNode.prototype,
      "leaseUntil",
      { get: leaseUntil },
      () =>
        assertFinds("leaseSafety", {
          overrides: {
            ...BUSY,
            clients: { leaderRate: 0.5, thinkMs: 200 },
            faults: { kinds: ["isolateLeader"], gapMs: 1_000, lastMs: 4_000 },
            protocol: { leaseReads: true, leaseRate: 0.9, kinds: [] },
          },
        }),
    );
  });

  it("leaseSafety detects a grant that ends when a restart disables leases (H95)", () =>
    assertFinds("leaseSafety", {
      hooks: { onRestore: (_, restored) => ({ ...restored, grantedTicks: 0 }) },
      overrides: {
        ...BUSY,
        faults: { kinds: ["bounce"], gapMs: 2_000 },
        protocol: { leaseReads: true, kinds: [] },
      },
    }));

  it("linearizability detects a read that misses the newest write", async () => {
    class Forgetful extends RegisterMachine {
      override query(query: RegisterQuery): RegisterList {
        return super.query(query).slice(0, -1);
      }
    }
    await assertFinds("linearizability", {
      ...WORKLOAD,
      machine: () => new Forgetful(),
    });
  });

  it("leaderCompleteness detects the lost entry from figure 8 of the Raft paper, even if the check commitOfOwnTerm is disabled (H21)", async () => {
    const original = Raft.prototype.maybeCommit;
    const commitByCounting = function (this: Raft): boolean {
      const index = this.tracker.quorumMatch();
      return this.log.runs.termAt(index) === this.term
        ? original.call(this)
        : this.log.commitTo(index);
    };
    await withPatch(
      Raft.prototype,
      "maybeCommit",
      { value: commitByCounting },
      () =>
        assertFinds("leaderCompleteness", {
          mute: ["commitOfOwnTerm"],
          overrides: {
            ...busyWith("figureEight"),
            ticks: 2_000,
            core: { maxAppendBytes: 0 },
          },
        }),
    );
  });
});
