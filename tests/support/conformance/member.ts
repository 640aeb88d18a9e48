/**
 * A node of the kit: the real core, with the storage and the state machine that
 * the kit describes.
 *
 * @module
 */
import {
  type ConfState,
  type Entry,
  type EntryId,
  INITIAL_HARD_STATE,
  type LogIndex,
  type MemberId,
  RawNode,
  type SnapshotMeta,
} from "../../../src/core/mod.ts";
import type { ConfigOverrides } from "../../../src/core/config.ts";
import { PROFILE, type Profile } from "../../../src/core/profile.ts";
import { SimRandom } from "../../../src/simulator/base/prng.ts";
import { Disk } from "./disk.ts";
import type { KitConfig, StartOperation } from "./kit_types.ts";
import { confFromKit, dataOf, type Translator } from "./translate.ts";

const UNLIMITED = Number.MAX_SAFE_INTEGER;

/** The lease is this many ticks shorter than the election timeout. */
const LEASE_TICKS_LESS = 2;

/**
 * Returns the settings of the core. Features that the etcd library does not
 * have are off.
 */
function toCoreConfig(config: KitConfig): ConfigOverrides {
  const { electionTicks, heartbeatTicks, readOnly } = config;
  const leaseMs = Math.max(electionTicks - LEASE_TICKS_LESS, 1);
  return {
    electionTicks,
    heartbeatTicks,
    preVote: config.preVote ?? false,
    checkQuorum: config.checkQuorum ?? false,
    asyncStorageWrites: config.asyncStorageWrites ?? false,
    guardEmptyLog: false,
    forwardProposals: !(config.disableProposalForwarding ?? false),
    maxAppendBytes: config.maxMessageBytes ?? UNLIMITED,
    maxInflightCount: Math.max(config.maxInflightMessages ?? UNLIMITED, 1),
    maxInflightBytes: UNLIMITED,
    maxCommittedBytes: config.maxCommittedBytesPerReady ?? UNLIMITED,
    // The kit allows a limit of 0 bytes, but the core requires at least 1. Both
    // behave alike, because the core accepts an entry of any size if nothing is
    // uncommitted.
    maxUncommittedBytes: Math.max(config.maxUncommittedBytes ?? UNLIMITED, 1),
    maxEntryBytes: UNLIMITED,
    maxTailBytes: UNLIMITED,
    maxPendingReads: UNLIMITED,
    leaseMs: readOnly === "lease-based" ? leaseMs : 0,
    quiesceTicks: 0,
    stallTicks: 0,
    [PROFILE]: {
      adaptiveFlow: false,
      fastFailover: false,
      mixedSettings: false,
      commitInVotes: false,
      unanimousBootstrap: false,
      stepDownOnRemoval: config.stepDownOnRemoval ?? false,
      validateConfChanges: config.disableConfChangeValidation
        ? false
        : "pending",
    } satisfies Profile,
  };
}

/**
 * The state machine. Its state is the concatenated data of all applied entries.
 */
interface Machine {
  readonly last: EntryId;
  readonly conf: ConfState;
  readonly data: string;
}

/** A node. Its storage and its state machine survive a restart of its core. */
export class Member {
  readonly id: MemberId;
  readonly config: KitConfig;
  /** The core. Each restart creates a new one. */
  node: RawNode;
  /** The durable state, with which the core restarts. */
  readonly disk: Disk;
  /**
   * The state that was reported to the core as durable. With asynchronous
   * writes, `disk` may be ahead of it.
   */
  readonly reported: Disk;
  machine: Machine;
  /** Number of restarts of the core. */
  generation = 0;

  /** The configuration before the first entry. */
  readonly #bootstrapConf: ConfState;
  readonly #translator: Translator;
  readonly #random: SimRandom;
  /** The next election timeout in ticks; `undefined` for a random one. */
  #timeoutTicks: number | undefined;
  /** Number of ticks so far. Leases are measured in ticks. */
  #now = 0;

  constructor(id: MemberId, start: StartOperation, translator: Translator) {
    this.id = id;
    this.config = start.config;
    this.#translator = translator;
    this.#random = new SimRandom(id);
    this.#bootstrapConf = confFromKit(start.conf);
    const { index = 0, term = 0, data = "" } = start.snapshot ?? {};
    const stored = start.hardState ?? { ...INITIAL_HARD_STATE, vote: 0 };
    const vote = stored.vote === 0 ? null : stored.vote;
    const hardState = { ...stored, vote };
    const entries = (start.entries ?? []).map((entry) =>
      translator.entryFromKit(entry)
    );
    this.disk = new Disk(hardState, { term, index }, entries);
    this.reported = start.config.asyncStorageWrites
      ? new Disk(hardState, { term, index }, entries)
      : this.disk;
    const applied = Math.max(start.applied ?? 0, index);
    this.machine = {
      last: { index: applied, term: this.disk.termAt(applied) },
      conf: this.#bootstrapConf,
      data: data + entries.slice(0, applied - index).map(dataOf).join(""),
    };
    this.node = this.#startCore();
  }

  /** Restarts the core from the storage and the state machine. */
  restart(): void {
    this.generation++;
    const { snapshot } = this.disk;
    if (snapshot !== undefined && snapshot.index > this.machine.last.index) {
      this.install(snapshot);
    }
    this.node = this.#startCore();
  }

  /** Returns a snapshot of the state machine. */
  snapshot(): SnapshotMeta {
    const { last, conf, data } = this.machine;
    return this.#translator.addData({ ...last, conf }, data);
  }

  /** Advances the time by one tick. */
  tick(): void {
    this.#now++;
    this.node.tick(this.#now);
  }

  /** Whether this leader may answer reads without asking the followers. */
  get holdsLease(): boolean {
    return this.node.leaseUntil > this.#now;
  }

  /** Sets the election timeout of the core to this many ticks. */
  setElectionTimeout(ticks: number): void {
    this.#timeoutTicks = ticks;
    this.node.drawElectionTimeout();
    this.#timeoutTicks = undefined;
  }

  /** Replaces the state of the state machine by a snapshot. */
  install(snapshot: SnapshotMeta): void {
    const { index, term, conf } = snapshot;
    const data = this.#translator.dataOf(snapshot);
    this.machine = { last: { index, term }, conf, data };
  }

  /** Applies a committed entry to the state machine. */
  apply(entry: Entry): void {
    const { term, index } = entry;
    const conf = entry.type === "confChange"
      ? this.node.applyConfChange(entry.change, entry.index)
      : this.machine.conf;
    const data = this.machine.data + dataOf(entry);
    this.machine = { last: { term, index }, conf, data };
  }

  /** Reports to the core how far entries are applied. */
  reportApplied(index: LogIndex): void {
    this.node.applied(index);
    // Give the core a new snapshot, so that it always sends the current state.
    if (this.machine.last.index <= this.node.appliedIndex) {
      this.node.compact(this.snapshot(), this.disk.offset.index);
    }
  }

  /** Removes stored entries up to and including `upTo`. */
  compact(upTo: LogIndex): void {
    this.disk.compact(upTo);
    if (this.reported !== this.disk) this.reported.compact(upTo);
    this.node.compact(this.snapshot(), upTo);
  }

  #startCore(): RawNode {
    const { hardState, offset, entries, termRuns } = this.disk;
    const { last, conf } = this.machine;
    const node = new RawNode({
      id: this.id,
      config: toCoreConfig(this.config),
      random: () => this.#draw(),
      restored: {
        hardState,
        snapshot: offset.index === 0
          ? { ...offset, conf: this.#bootstrapConf }
          : this.snapshot(),
        conf: { index: last.index, conf },
        firstIndex: offset.index + 1,
        lastIndex: offset.index + entries.length,
        prevTerm: offset.term,
        termRuns,
        tail: [...entries],
        appliedIndex: last.index,
      },
    });
    node.compact(this.snapshot(), offset.index);
    return node;
  }

  #draw(): number {
    if (this.#timeoutTicks === undefined) return this.#random.float();
    const { electionTicks } = this.config;
    return (this.#timeoutTicks - electionTicks + 0.5) / electionTicks;
  }
}
