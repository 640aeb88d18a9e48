/**
 * Runs a simulated key-value store and checks its locks, leases, watches and
 * transactions.
 *
 * @module
 */
import type {
  CommittedCommand,
  DueCommands,
} from "../../../../src/contracts/state_machine.ts";
import {
  internalsOf,
  setInternals,
} from "../../../../src/contracts/machine_internals.ts";
import { RawNode } from "../../../../src/core/raw_node.ts";
import type { RawNodeOptions } from "../../../../src/core/raft.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import {
  type KvCommand,
  KvMachine,
  type KvOptions as MachineOptions,
  type KvResult,
  lockKey,
} from "../../../../src/machines/kv/mod.ts";
import {
  type SimOverrides,
  SimRandom,
  type SimResult,
} from "../../../../src/simulator/mod.ts";
import type { MachineOwner } from "../../../../src/simulator/base/workload.ts";
import { drawOptions } from "../../../../src/simulator/options/draw_options.ts";
import { applyOverrides } from "../../../../src/simulator/options/overrides.ts";
import type { TraceLine } from "../../../../src/simulator/world/world.ts";
import { machineWith } from "../../machines/kv/support.ts";
import { type AppliedCommand, type Decision, LeaseChecks } from "./leases.ts";
import { checkTokens, type KvHistory } from "./locks.ts";
import { drawOperation } from "./operations.ts";
import { checkTransactions } from "./transactions.ts";
import { expectEqual, WatchClients } from "./watches.ts";
import { simulateWith } from "../../../../src/simulator/simulate.ts";
import type { SimHooks } from "../../../../src/simulator/world/context.ts";
import { newProtocolNemesis } from "../attacks/nemesis_protocol.ts";
import { checkProtocol } from "../checks/protocol.ts";
import type { BuiltinRun } from "../run_builtin.ts";

type History = NonNullable<MachineOptions["history"]>;

/** Deliberately too short for some watches and historical reads. */
const HISTORIES: readonly History[] = [3, 10, "manual"];

/** Clients that wait less than usual. */
const CLIENTS: SimOverrides["clients"] = { count: 4, thinkMs: 1_000 };

/** Shows how thoroughly a run has tested the store. */
export interface KvCounts {
  /** Number of leases that have expired. */
  expired: number;
  /** Number of lock holders that clients have seen. */
  holders: number;
  /** How often a client has resumed its watch on a new connection. */
  resumed: number;
  /**
   * Whether the transactions were checked. This is not possible if changes were
   * compacted before a watch has reported them.
   */
  decided: boolean;
}

/** The result of {@linkcode simulateKv}. */
export interface KvRun {
  readonly result: SimResult;
  readonly counts: KvCounts;
}

/** Runs a seed with one group, and checks the key-value store. */
export async function simulateKv(
  options: Omit<BuiltinRun, "mute" | "onEvent">,
): Promise<KvRun> {
  const { overrides = {}, seed } = options;
  const { clients, ...others } = overrides;
  const all = {
    ...others,
    groups: 1,
    clients: { ...CLIENTS, ...clients },
  };
  const { clock } = applyOverrides(drawOptions(seed), all);
  const store = new SimulatedStore(seed, clock.rates);
  const hooks: SimHooks = {
    createCore: (core) => store.newCore(core),
    ...options.hooks,
  };
  const extras = {
    hooks,
    parts: options.parts,
    newChanger: newProtocolNemesis,
    addActors: checkProtocol,
  };
  const result = await simulateWith(extras, {
    seed,
    overrides: all,
    machine: (_, owner) => store.newMachine(owner),
    next: drawOperation,
    onEvent: (line) => store.check(line),
    checkHistory: (history) => store.finish(history),
  });
  return { result, counts: store.counts };
}

/** The machines of all members, and the checks. */
class SimulatedStore {
  /** The machine of each member since its last start. */
  readonly #machines = new Map<MemberId, KvMachine>();
  /** Applies each command once. */
  readonly #reference = new KvMachine();
  /** Has the same keys, but keeps all changes. */
  readonly #complete = machineWith({ history: "manual" });
  /** Returns the setting of a member that starts. */
  readonly #history: () => History;
  /** Purges, and commands that were applied for the first time, in this event. */
  readonly #applied: (
    | AppliedCommand & { readonly index: number }
    | { readonly purged: number }
  )[] = [];
  /** Commands that machines have returned during this event. */
  readonly #decisions: Decision[] = [];
  /** Index of the last command that any member has applied. */
  #lastIndex = 0;
  /** Virtual time of the last event. */
  #now = 0;
  readonly #leases: LeaseChecks;
  readonly #watches: WatchClients;
  /** Lease and token of the last holder of each lock. */
  readonly #holders = new Map<string, { lease: number; token: number }>();
  readonly counts: KvCounts = {
    expired: 0,
    holders: 0,
    resumed: 0,
    decided: false,
  };

  constructor(seed: number, rates: readonly number[]) {
    const random = new SimRandom(seed).fork("watches");
    const histories = new SimRandom(seed).fork("histories");
    // Members with different settings must still agree on what is compacted.
    this.#history = random.chance(0.3)
      ? () => histories.pick(HISTORIES)
      : () => "manual";
    this.#leases = new LeaseChecks(rates);
    this.#watches = new WatchClients(random, this.#machines, this.#complete);
  }

  newMachine(owner: MachineOwner | undefined): KvMachine {
    if (owner === undefined) return new KvMachine();
    const { id } = owner;
    const machine = new ObservedMachine(this.#history(), {
      applied: (entries, results) => this.#note(entries, results),
      purged: (revision) => this.#applied.push({ purged: revision }),
      decided: (command, term) => this.#decisions.push({ id, term, command }),
    });
    this.#machines.set(id, machine);
    this.#watches.observe(machine);
    return machine;
  }

  /** Creates the core of a member, and notes when it refuses proposals. */
  newCore(options: RawNodeOptions): RawNode {
    const core = new RawNode(options);
    const propose = core.propose.bind(core);
    core.propose = (commands, requestId) => {
      const outcome = propose(commands, requestId);
      if (core.role === "leader" && outcome.type === "dropped") {
        this.#leases.refused(core.term, this.#now);
      }
      return outcome;
    };
    return core;
  }

  /** Called after each event. */
  check(line: TraceLine): void {
    const { at } = line;
    this.#now = at;
    this.#leases.observe(line);
    for (const one of this.#decisions.splice(0)) this.#leases.decided(one, at);
    for (const one of this.#applied.splice(0)) {
      if ("purged" in one) {
        // This changes nothing if another member has applied the purge before.
        const command = { type: "compact", revision: one.purged } as const;
        this.#reference.apply([{ index: 0, term: 0, command }]);
        continue;
      }
      const [expected] = this.#reference.apply([one]);
      expectEqual(`The result of entry ${one.index}`, one.result, expected);
      const { type } = one.result;
      if (type !== "setHistory" && type !== "compacted") {
        this.#complete.apply([one]);
      }
      this.#leases.applied(one, at);
      this.#checkHolders(one, at);
    }
    this.#leases.check(line);
    this.#watches.check();
  }

  /** Called at the end of the run. */
  async finish(history: KvHistory): Promise<void> {
    const [furthest] = [...this.#machines].sort(([, left], [, right]) =>
      right.revision - left.revision
    );
    if (furthest !== undefined) await this.#watches.finish(furthest[0]);
    const { all, resumedCount } = this.#watches;
    // Locks take revisions too, but a watch of all keys does not report them.
    const ofLocks = this.#complete.changesAfter(0, { prefix: lockKey("") });
    const order = all === undefined
      ? "undecided"
      : checkTransactions(history, [...ofLocks ?? [], ...all]);
    if (order === "violated") {
      throw new Error("No order of the transactions explains all results");
    }
    this.counts.expired = this.#leases.expiredCount;
    this.counts.holders = checkTokens(history);
    this.counts.resumed = resumedCount;
    this.counts.decided = order === "linearizable";
  }

  #note(
    entries: readonly CommittedCommand<KvCommand>[],
    results: readonly KvResult[],
  ): void {
    for (const [at, entry] of entries.entries()) {
      const result = results[at];
      if (entry.index <= this.#lastIndex || result === undefined) continue;
      this.#lastIndex = entry.index;
      const { command } = entry;
      // Leases can expire in a batch, but the checks need individual commands.
      const commands = command.type === "batch" ? command.commands : [command];
      const own = result.type === "batch" ? result.results : [result];
      for (const [part, command] of commands.entries()) {
        const result = own[part];
        if (result !== undefined) {
          this.#applied.push({ ...entry, command, result });
        }
      }
    }
  }

  /** Checks that each new holder of a lock has a higher token. */
  #checkHolders({ command }: AppliedCommand, at: number): void {
    if (command.type !== "lock" && command.type !== "revoke") return;
    for (const name of ["red", "blue"]) {
      const answer = this.#reference.query({ type: "lock", name });
      if (answer.type !== "lock" || answer.holder === null) continue;
      const { lease, token } = answer.holder;
      const before = this.#holders.get(name);
      if (before?.lease === lease && before.token === token) continue;
      if (before !== undefined && before.token >= token) {
        throw new Error(
          `The lock ${name} passed from lease ${before.lease} with token ${before.token} to lease ${lease} with token ${token}`,
        );
      }
      this.#holders.set(name, { lease, token });
      this.#leases.gotLock(lease, at);
    }
  }
}

/** What a machine reports. */
interface MachineObserver {
  readonly applied: (
    entries: readonly CommittedCommand<KvCommand>[],
    results: readonly KvResult[],
  ) => void;
  readonly decided: (command: KvCommand, term: number) => void;
  readonly purged: (revision: number) => void;
}

class ObservedMachine extends KvMachine {
  readonly #observer: MachineObserver;

  constructor(history: History, observer: MachineObserver) {
    super({ history });
    this.#observer = observer;
    const internals = internalsOf(this);
    const { erasure } = internals;
    setInternals(this, {
      ...internals,
      erasure: erasure && {
        ...erasure,
        applyPurge: () => {
          erasure.applyPurge();
          observer.purged(this.revision);
        },
      },
    });
  }

  override apply(entries: readonly CommittedCommand<KvCommand>[]): KvResult[] {
    const results = super.apply(entries);
    this.#observer.applied(entries, results);
    return results;
  }

  override dueCommands(
    now: number,
    term: number,
    stalledMs: number,
  ): DueCommands<KvCommand> | undefined {
    const due = super.dueCommands(now, term, stalledMs);
    for (const command of due?.commands ?? []) {
      const parts = command.type === "batch" ? command.commands : [command];
      for (const part of parts) this.#observer.decided(part, term);
    }
    return due;
  }
}
