/**
 * A member in a search: a real core, its disk, the messages that it sent, and a
 * history for the checks.
 *
 * @module
 */
import {
  type ConfState,
  type Entry,
  type HardState,
  INITIAL_HARD_STATE,
  type MemberId,
  type Message,
  RawNode,
  type RawNodeOptions,
  type Ready,
  type RestoredState,
  type Term,
  type TermRun,
} from "../../../src/core/mod.ts";
import { Raft } from "../../../src/core/raft.ts";
import { describeEntry, type Input } from "./actions.ts";
import type { Scenario } from "./bounds.ts";
import { messageKey } from "./stable.ts";
import { Violation } from "./violation.ts";

/** All commands are equal. Term and index distinguish the entries. */
const COMMAND = Uint8Array.of(0);

/** Functions that add a deliberate bug between the core and its environment. */
export interface Hooks {
  /** Creates the core; by default with `new RawNode`. */
  readonly createCore?: ((options: RawNodeOptions) => RawNode) | undefined;
  /** Changes a Ready before it is processed. */
  readonly onReady?: ((ready: Ready) => Ready) | undefined;
}

/** A pending write. */
export interface Write {
  /** Number of the newest Ready in the write. */
  number: number;
  readonly hardState: HardState | undefined;
  readonly entries: readonly Entry[];
  /** Messages to send when the write is durable. */
  readonly messages: Map<string, Message>;
  /**
   * Messages that the core sends to itself. It processes them when the write is
   * durable.
   */
  readonly own: ReadonlyMap<string, Message>;
}

/** An entry that a leader has committed. */
export interface Decision {
  readonly index: number;
  readonly entry: string;
  /** The leader's configuration when it committed the entry. */
  readonly conf: ConfState;
}

/** A member in a search. Only `perform` changes it. */
export class Member {
  readonly id: MemberId;
  readonly #scenario: Scenario;
  readonly #hooks: Hooks;
  node: RawNode;
  /** The internal state of `node`. Read-only. */
  raft: Raft;
  /** The durable state. */
  hardState: HardState = INITIAL_HARD_STATE;
  entries: Entry[] = [];
  /**
   * Pending writes, oldest first. Each one contains a hard state, entries, or a
   * vote of this member for itself.
   */
  writes: Write[] = [];
  /** Messages that were sent since the last `takeSent`. */
  #sent: Message[] = [];
  /**
   * All entries that were committed here, from index 1 on. Survives crashes.
   */
  readonly decided: string[] = [];
  /** All terms in which this member was leader, ascending. Survives crashes. */
  readonly led: Term[] = [];
  /** The newest entry that this member has committed as the current leader. */
  decision: Decision | undefined;

  constructor(id: MemberId, scenario: Scenario, hooks: Hooks) {
    this.id = id;
    this.#scenario = scenario;
    this.#hooks = hooks;
    ({ node: this.node, raft: this.raft } = this.#start());
  }

  /**
   * Executes an input and everything that follows from it. Writes become
   * durable immediately, unless older writes are pending or the disk stalls
   * now. In these cases they wait for inputs of type `persist`.
   *
   * @throws {InvariantError} If an invariant of the core is broken.
   */
  perform(input: Input, disk: "works" | "stalls"): void {
    const wasBehind = this.writes.length > 0;
    const ledBefore = this.node.role === "leader";
    this.#take(input);
    this.#carryOut();
    if (!wasBehind && disk === "works") {
      while (this.writes.length > 0) {
        this.#persist();
        this.#carryOut();
      }
    }
    this.#remember(ledBefore);
    this.node.check();
  }

  /** Returns the messages that were sent since the last call. */
  takeSent(): Message[] {
    const sent = this.#sent;
    this.#sent = [];
    return sent;
  }

  #take(input: Input): void {
    const { node } = this;
    switch (input.type) {
      case "campaign":
        node.campaign();
        return;
      case "heartbeat":
        node.tick();
        return;
      case "propose":
        node.propose([COMMAND]);
        return;
      case "change": {
        const { change } = this.#scenario;
        // `force` turns off the check that enough members are alive. Safety
        // does not depend on that check.
        if (change !== undefined) {
          node.proposeConfChange(change, { force: true });
        }
        return;
      }
      case "persist":
        this.#persist();
        return;
      case "crash":
        this.writes = [];
        ({ node: this.node, raft: this.raft } = this.#start());
        return;
      case "deliver":
        node.step(input.message);
        return;
    }
  }

  #persist(): void {
    const write = this.writes.shift();
    if (write === undefined) return;
    const first = write.entries[0]?.index;
    if (first !== undefined) {
      this.entries = [...this.entries.slice(0, first - 1), ...write.entries];
    }
    this.hardState = write.hardState ?? this.hardState;
    this.node.persisted(write.number);
    this.#sent.push(...write.messages.values());
  }

  #carryOut(): void {
    while (this.node.hasReady()) {
      this.#noteCommits();
      const own = this.raft.messagesAfterPersist
        .filter(({ to }) => to === this.id);
      const taken = this.node.ready();
      const ready = this.#hooks.onReady?.(taken) ?? taken;
      if (ready.snapshot !== undefined || ready.loads.length > 0) {
        throw new Error(
          "Cannot explore snapshots or disk reads: expected the log in memory",
        );
      }
      this.#sent.push(...ready.messages);
      for (const entry of ready.committedEntries) {
        if (entry.type === "confChange") {
          this.node.applyConfChange(entry.change, entry.index);
        }
        this.node.applied(entry.index);
      }
      this.#enqueue(ready, own);
    }
  }

  /**
   * Queues a write. One without hard state or entries is merged into the
   * previous write, which loses no schedules because any message may be
   * delayed. Only this member's vote for itself always gets its own write.
   */
  #enqueue(ready: Ready, own: readonly Message[]): void {
    const { number, hardState, entries, messagesAfterPersist } = ready;
    const last = this.writes.at(-1);
    const isEmpty = hardState === undefined && entries.length === 0;
    const messages = byKey(messagesAfterPersist);
    const ownMessages = byKey(own);
    const isNew = !isEmpty ||
      [...ownMessages.keys()].some((key) => last?.own.has(key) !== true);
    if (isNew) {
      this.writes.push({
        number,
        hardState,
        entries,
        messages,
        own: ownMessages,
      });
    } else if (last !== undefined) {
      last.number = number;
      for (const [key, message] of messages) last.messages.set(key, message);
    } else {
      this.#sent.push(...messages.values());
      this.node.persisted(number);
    }
  }

  /** Records what a leader has committed, with its current configuration. */
  #noteCommits(): void {
    const { node, raft } = this;
    const index = node.commitIndex;
    if (node.role !== "leader" || index <= (this.decision?.index ?? 0)) return;
    const entry = raft.log.tail.at(index);
    if (entry === undefined || entry.term !== node.term) return;
    this.decision = { index, entry: describeEntry(entry), conf: node.conf };
  }

  #remember(ledBefore: boolean): void {
    const { node, raft, decided, led } = this;
    for (let i = decided.length + 1; i <= node.commitIndex; i++) {
      const entry = raft.log.tail.at(i);
      if (entry === undefined) break;
      decided.push(describeEntry(entry));
    }
    if (node.role !== "leader") {
      this.decision = undefined;
      return;
    }
    if (ledBefore) return;
    if (led.includes(node.term)) {
      throw new Violation(
        `Election safety: member ${this.id} was elected twice in term ${node.term}`,
      );
    }
    led.push(node.term);
  }

  #start(): { node: RawNode; raft: Raft } {
    let raft: Raft | undefined;
    // The core calls this function as its own method, so `this` is the core's
    // state.
    const random = function (this: unknown): number {
      if (this instanceof Raft) raft = this;
      return 0;
    };
    const node = (this.#hooks.createCore ?? newCore)({
      id: this.id,
      config: this.#scenario.config,
      restored: restoredOf(this.hardState, this.entries, this.#scenario.conf),
      random,
    });
    if (raft === undefined) {
      throw new Error(
        "Cannot access the state of the core: the core did not call `random`",
      );
    }
    return { node, raft };
  }
}

function byKey(messages: readonly Message[]): Map<string, Message> {
  return new Map(messages.map((message) => [messageKey(message), message]));
}

function newCore(options: RawNodeOptions): RawNode {
  return new RawNode(options);
}

function restoredOf(
  hardState: HardState,
  entries: readonly Entry[],
  conf: ConfState,
): RestoredState {
  const termRuns: TermRun[] = [];
  for (const { term, index } of entries) {
    if (termRuns.at(-1)?.term !== term) {
      termRuns.push({ term, firstIndex: index });
    }
  }
  return {
    hardState,
    snapshot: { index: 0, term: 0, conf },
    firstIndex: 1,
    lastIndex: entries.length,
    prevTerm: 0,
    termRuns,
    tail: entries,
    appliedIndex: 0,
  };
}
