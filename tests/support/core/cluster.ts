/**
 * A cluster of cores in one thread, for directed tests. Messages wait until the
 * test delivers them. Writes are durable immediately unless the test delays
 * them.
 *
 * @module
 */
import {
  type ConfState,
  EMPTY_CONF,
  type Entry,
  type HardState,
  INITIAL_HARD_STATE,
  type Load,
  type MemberId,
  type Message,
  RawNode,
  type Ready,
  type RestoredState,
  type TermRun,
} from "../../../src/core/mod.ts";
import type { ConfigOverrides } from "../../../src/core/config.ts";
import { PROFILE } from "../../../src/core/profile.ts";

/** The content of a member's disk. */
export interface Disk {
  hardState: HardState;
  entries: Entry[];
}

/** Options of a {@linkcode FakeHostCluster}. */
export interface ClusterOptions {
  readonly config?: ConfigOverrides;
  /** Additional settings for individual members, by id. */
  readonly configs?: Readonly<Record<number, ConfigOverrides>>;
  /** The entries with which each member starts. */
  readonly logs?: Readonly<Record<number, readonly Entry[]>>;
  readonly terms?: Readonly<Record<number, number>>;
  /**
   * Replaces parts of the initial configuration. By default, all members are
   * voters.
   */
  readonly conf?: Partial<ConfState>;
  /**
   * Number of newest entries that a restarted member has in memory; by default
   * all.
   */
  readonly tailEntries?: number;
}

/** One member with its disk and its state machine. */
export class Member {
  readonly id: MemberId;
  readonly conf: ConfState;
  readonly config: ConfigOverrides;
  node: RawNode;
  readonly disk: Disk;
  /** Readys whose write is delayed. */
  readonly unflushed: Ready[] = [];
  readonly tailEntries: number;
  /** Whether writes are delayed until `flush`. */
  slowDisk = false;
  /** Whether committed entries are delayed until `applyAll`. */
  slowMachine = false;
  readonly unapplied: Entry[] = [];
  applied: Entry[] = [];
  readStates: { context: number; index: number }[] = [];

  constructor(
    id: MemberId,
    conf: ConfState,
    options: ClusterOptions,
    disk: Disk,
  ) {
    this.id = id;
    this.conf = conf;
    const config = { ...options.config, ...options.configs?.[id] };
    // Let a majority elect the first leader, because directed tests isolate
    // members from the start and stage elections on empty logs.
    const rules = { unanimousBootstrap: false, ...config[PROFILE] };
    this.config = { ...config, [PROFILE]: rules };
    this.tailEntries = options.tailEntries ?? Infinity;
    this.disk = disk;
    this.node = this.#start();
  }

  /** Restarts the member. Writes that were not flushed are lost. */
  restart(): void {
    this.unflushed.length = 0;
    this.unapplied.length = 0;
    this.applied = [];
    this.node = this.#start();
  }

  /** Restarts the member with an empty disk. */
  wipe(): void {
    this.disk.hardState = INITIAL_HARD_STATE;
    this.disk.entries = [];
    this.restart();
  }

  /** Applies the delayed entries. */
  applyAll(): void {
    for (const entry of this.unapplied.splice(0)) {
      this.applied.push(entry);
      if (entry.type === "confChange") {
        this.node.applyConfChange(entry.change, entry.index);
      }
      this.node.applied(entry.index);
    }
  }

  /** Writes a Ready to the disk. */
  write(ready: Ready): void {
    if (ready.hardState !== undefined) this.disk.hardState = ready.hardState;
    const first = ready.entries[0];
    if (first === undefined) return;
    this.disk.entries.splice(first.index - 1, Infinity, ...ready.entries);
  }

  /** Passes stored entries to the core, which has requested them. */
  load(load: Load): void {
    this.node.entriesLoaded(
      load,
      this.disk.entries.slice(load.from - 1, load.through),
    );
  }

  #start(): RawNode {
    let seed = this.id;
    return new RawNode({
      id: this.id,
      // The tests count ticks.
      config: { electionTicks: 10, ...this.config },
      // Each member has its own seed, so the members draw different numbers.
      random: () => {
        seed = (seed * 48_271) % 2_147_483_647;
        return seed / 2_147_483_647;
      },
      restored: restored(this.disk, this.conf, this.tailEntries),
    });
  }
}

/** Returns the state that a member restores from its disk. */
export function restored(
  disk: Disk,
  conf: ConfState,
  tailEntries: number = Infinity,
): RestoredState {
  const runs: TermRun[] = [];
  for (const { term, index } of disk.entries) {
    if (runs.at(-1)?.term !== term) runs.push({ term, firstIndex: index });
  }
  return {
    hardState: disk.hardState,
    snapshot: { index: 0, term: 0, conf },
    firstIndex: 1,
    lastIndex: disk.entries.length,
    prevTerm: 0,
    termRuns: runs,
    tail: disk.entries.slice(Math.max(0, disk.entries.length - tailEntries)),
    appliedIndex: 0,
  };
}

/** A group of members and the network between them. */
export class FakeHostCluster {
  readonly members: Map<MemberId, Member> = new Map();
  /** Messages in flight, oldest first. */
  network: Message[] = [];
  /** Returns true for messages that get lost. */
  drop: (message: Message) => boolean = () => false;
  readonly #options: ClusterOptions;
  readonly #conf: ConfState;

  constructor(size: number, options: ClusterOptions = {}) {
    this.#options = options;
    const ids = Array.from({ length: size }, (_, i) => i + 1);
    this.#conf = { ...EMPTY_CONF, voters: ids, ...options.conf };
    for (const id of ids) {
      const entries = [...(options.logs?.[id] ?? [])];
      const term = options.terms?.[id] ?? entries.at(-1)?.term ?? 0;
      const disk = {
        hardState: { ...INITIAL_HARD_STATE, term },
        entries,
      };
      this.members.set(
        id,
        new Member(id, this.#conf, options, disk),
      );
    }
  }

  /** Starts a new member that is not yet part of the configuration. */
  join(id: MemberId): Member {
    const disk = { hardState: INITIAL_HARD_STATE, entries: [] };
    const member = new Member(id, this.#conf, this.#options, disk);
    this.members.set(id, member);
    return member;
  }

  /** Returns an existing member. */
  member(id: MemberId): Member {
    const member = this.members.get(id);
    if (member === undefined) throw new Error(`Cannot find member ${id}`);
    return member;
  }

  /** Returns the core of an existing member. */
  node(id: MemberId): RawNode {
    return this.member(id).node;
  }

  /** Processes all Readys of a member. */
  process(id: MemberId): void {
    const member = this.member(id);
    while (member.node.hasReady()) {
      const ready = member.node.ready();
      this.#send(ready.messages);
      member.readStates.push(...ready.readStates);
      member.unapplied.push(...ready.committedEntries);
      if (!member.slowMachine) member.applyAll();
      for (const load of ready.loads) member.load(load);
      member.unflushed.push(ready);
      if (!member.slowDisk) this.flush(id);
      member.node.check();
    }
  }

  /** Completes the delayed writes of a member. */
  flush(id: MemberId): void {
    const member = this.member(id);
    for (const ready of member.unflushed.splice(0)) {
      member.write(ready);
      member.node.persisted(ready.number);
      this.#send(ready.messagesAfterPersist);
    }
  }

  /**
   * Delivers the messages in flight for which `only` returns true, but not the
   * responses to them.
   */
  deliver(only: (message: Message) => boolean = () => true): Message[] {
    const batch = this.network.filter(only);
    this.network = this.network.filter((message) => !only(message));
    for (const message of batch) {
      const receiver = this.members.get(message.to);
      if (receiver === undefined) continue;
      receiver.node.step(message);
      this.process(receiver.id);
    }
    return batch;
  }

  /** Processes and delivers until there are no more messages. */
  settle(): void {
    for (let round = 0; round < 1_000; round++) {
      for (const id of this.members.keys()) this.process(id);
      if (this.network.length === 0) return;
      this.deliver();
    }
    throw new Error(
      "Cannot settle the cluster: there are still messages after 1000 rounds",
    );
  }

  /** Advances a member by a number of ticks. */
  tick(id: MemberId, ticks: number): void {
    for (let i = 0; i < ticks; i++) this.node(id).tick();
    this.process(id);
  }

  /** Makes a member campaign, and settles the cluster. */
  elect(id: MemberId): void {
    this.node(id).campaign();
    this.settle();
  }

  #send(messages: readonly Message[]): void {
    for (const message of messages) {
      if (!this.drop(message)) this.network.push(message);
    }
  }
}

/** Creates commands with the given terms, starting at index 1. */
export function log(...terms: number[]): Entry[] {
  return terms.map((term, i): Entry => ({
    type: "command",
    term,
    index: i + 1,
    data: bytes(`${term}.${i + 1}`),
  }));
}

/** Encodes text as UTF-8. */
export function bytes(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

/** Returns the commands among the entries, as text. */
export function commands(entries: readonly Entry[]): string[] {
  const decoder = new TextDecoder();
  return entries.flatMap((entry) =>
    entry.type === "command" ? [decoder.decode(entry.data)] : []
  );
}
