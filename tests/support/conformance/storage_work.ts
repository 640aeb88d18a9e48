/**
 * Executes the Readys of a node's core. By default, all work is done
 * immediately. With asynchronous storage writes, there is a queue for writes
 * and one for entries to apply. The network delivers their completions.
 *
 * @module
 */
import type {
  Entry,
  LogIndex,
  Message,
  Ready,
  Term,
} from "../../../src/core/mod.ts";
import type { KitMessage, KitReadState } from "./kit_types.ts";
import type { Member } from "./member.ts";
import type { Envelope, World } from "./world.ts";

/** A pending write, and the messages to send after it is durable. */
interface AppendWork {
  readonly ready: Ready;
  readonly responses: readonly Envelope[];
  /**
   * Whether the write is on disk already and only its completion is pending.
   */
  isWritten: boolean;
}

/** The queued work of all nodes. */
export class StorageWork {
  readonly #world: World;
  readonly #appends: Map<number, AppendWork[]> = new Map();
  readonly #applies: Map<number, (readonly Entry[])[]> = new Map();
  /** Reads that were answered with a lease and are not in the trace yet. */
  readonly #answers: Map<number, KitReadState[]> = new Map();
  /** Terms in which each node was leader since its last restart. */
  readonly #led: Map<number, Set<number>> = new Map();

  constructor(world: World) {
    this.#world = world;
  }

  /** Returns the number of pending writes. */
  appendCount(id: number): number {
    return this.#appends.get(id)?.length ?? 0;
  }

  /** Returns how many batches of entries are waiting to be applied. */
  applyCount(id: number): number {
    return this.#applies.get(id)?.length ?? 0;
  }

  /** Discards the queued work of a node, because it has crashed. */
  forget(id: number): void {
    this.#appends.delete(id);
    this.#applies.delete(id);
    this.#led.delete(id);
    this.#answers.delete(id);
  }

  /**
   * Adds a read that the node answered immediately because it has a lease. The
   * next `processReady` adds the read to the trace.
   */
  answer(id: number, read: KitReadState): void {
    push(this.#answers, id, read);
  }

  /** Returns true if the core has no Ready and no work is pending. */
  isSettled(id: number): boolean {
    return !this.#hasReady(id) && this.appendCount(id) === 0 &&
      this.applyCount(id) === 0;
  }

  /**
   * Processes the next Ready of a node.
   *
   * @returns False if there was none.
   */
  processReady(id: number): boolean {
    if (!this.#hasReady(id)) return false;
    this.#releaseAnswers(id);
    const member = this.#world.member(id);
    if (!member.node.hasReady()) return true;
    const ready = member.node.ready();
    if (ready.loads.length > 0) {
      throw new Error(`node ${id} requested entries that are still in memory`);
    }
    if (member.config.asyncStorageWrites) this.#queue(member, ready);
    else this.#carryOut(member, ready);
    return true;
  }

  /**
   * Completes the next pending write.
   *
   * @returns False if there was none.
   */
  processAppend(id: number): boolean {
    const work = this.#appends.get(id)?.shift();
    if (work === undefined) return false;
    const member = this.#world.member(id);
    if (!work.isWritten) member.disk.write(work.ready);
    member.reported.write(work.ready);
    this.#install(member, work.ready);
    for (const response of work.responses) this.#world.post(response);
    return true;
  }

  /**
   * Applies the next batch of entries.
   *
   * @returns False if there was none.
   */
  processApply(id: number): boolean {
    const entries = this.#applies.get(id)?.shift();
    if (entries === undefined) return false;
    const member = this.#world.member(id);
    const appliedTo = this.#apply(member, entries);
    const message: KitMessage = {
      type: "storage-apply-response",
      from: "storage",
      to: id,
      appliedTo,
    };
    this.#world.post(
      this.#ownEnvelope(member, message, () => member.reportApplied(appliedTo)),
    );
    return true;
  }

  #hasReady(id: number): boolean {
    return this.#world.member(id).node.hasReady() || this.#answers.has(id);
  }

  #releaseAnswers(id: number): void {
    for (const read of this.#answers.get(id) ?? []) this.#release(id, read);
    this.#answers.delete(id);
  }

  #release(id: number, read: KitReadState): void {
    (this.#world.trace.readStates[id] ??= []).push(read);
  }

  #carryOut(member: Member, ready: Ready): void {
    const { committedEntries, messages, messagesAfterPersist } = ready;
    member.disk.write(ready);
    this.#install(member, ready);
    const appliedTo = this.#apply(member, committedEntries);
    this.#releaseReads(member, ready);
    this.#world.send([
      ...inSendingOrder(messages, messagesAfterPersist),
      ...messagesAfterPersist.filter((message) => !asksForVote(message)),
    ]);
    member.node.persisted(ready.number);
    if (committedEntries.length > 0) member.reportApplied(appliedTo);
  }

  #queue(member: Member, ready: Ready): void {
    const { id } = member;
    const { messages, messagesAfterPersist } = ready;
    this.#releaseReads(member, ready);
    this.#world.send(inSendingOrder(messages, messagesAfterPersist));
    if (member.node.role === "leader") {
      const led = this.#led.get(id) ?? new Set();
      this.#led.set(id, led.add(member.node.term));
    }
    const responses = this.#buildResponses(member, ready);
    const { hardState, snapshot, entries } = ready;
    if (
      hardState !== undefined || snapshot !== undefined ||
      entries.length > 0 || responses.length > 0
    ) {
      responses.push(...this.#buildReport(member, ready));
      push(this.#appends, id, { ready, responses, isWritten: false });
    }
    if (messagesAfterPersist.some(asksForVote)) this.#writeAhead(member);
    if (ready.committedEntries.length > 0) {
      push(this.#applies, id, ready.committedEntries);
    }
  }

  /**
   * Returns the messages to send when a write is durable. They include the
   * node's vote for itself and the acknowledgement of its own entries. The core
   * handles these two internally, but the kit expects them as messages.
   */
  #buildResponses(member: Member, ready: Ready): Envelope[] {
    const { id, node } = member;
    const own = (message: KitMessage): Envelope =>
      this.#ownEnvelope(member, message, () => node.persisted(ready.number));
    const responses: Envelope[] = [];
    for (const { type, term } of findOwnVotes(member, ready)) {
      responses.push(own({ type, from: id, to: id, term, reject: false }));
    }
    for (const message of ready.messagesAfterPersist) {
      if (asksForVote(message)) continue;
      const envelope = this.#world.toEnvelope(message);
      if (envelope !== undefined) responses.push(envelope);
    }
    for (const { term, index } of ready.entries) {
      if (!this.#led.get(id)?.has(term)) continue;
      responses.push(
        own({ type: "append-response", from: id, to: id, term, index }),
      );
    }
    return responses;
  }

  /** Returns the `storage-append-response` for new entries or a snapshot. */
  #buildReport(member: Member, { number, snapshot }: Ready): Envelope[] {
    const { id, node } = member;
    const { stableIndex, lastIndex, lastTerm, term } = node.status();
    if (snapshot === undefined && stableIndex >= lastIndex) return [];
    const message: KitMessage = {
      type: "storage-append-response",
      from: "storage",
      to: id,
      term,
      ...(stableIndex < lastIndex
        ? { index: lastIndex, logTerm: lastTerm }
        : {}),
      ...(snapshot === undefined
        ? {}
        : { snapshot: this.#world.translator.snapshotToKit(snapshot) }),
    };
    return [this.#ownEnvelope(member, message, () => node.persisted(number))];
  }

  /**
   * Creates a message from a node to itself. The message has no effect if the
   * node restarts before the delivery.
   */
  #ownEnvelope(
    member: Member,
    message: KitMessage,
    take: () => void,
  ): Envelope {
    const { generation } = member;
    return {
      message,
      deliver: () => {
        if (member.generation === generation) take();
        return undefined;
      },
    };
  }

  /**
   * Writes all pending data to the disk, but does not report the completions
   * yet. The kit expects that a node sends vote requests immediately. This is
   * safe only if the term and the vote of the node are durable.
   */
  #writeAhead(member: Member): void {
    for (const work of this.#appends.get(member.id) ?? []) {
      if (!work.isWritten) member.disk.write(work.ready);
      work.isWritten = true;
    }
  }

  #install(member: Member, { snapshot }: Ready): void {
    if (snapshot === undefined) return;
    member.install(snapshot);
    member.reportApplied(snapshot.index);
    const { trace, translator } = this.#world;
    trace.installed[member.id] = translator.snapshotToKit(snapshot);
  }

  #apply(member: Member, entries: readonly Entry[]): LogIndex {
    const { trace, translator } = this.#world;
    for (const entry of entries) {
      member.apply(entry);
      (trace.applied[member.id] ??= []).push(translator.entryToKit(entry));
    }
    return member.machine.last.index;
  }

  #releaseReads(member: Member, ready: Ready): void {
    const { translator } = this.#world;
    for (const { index, context } of ready.readStates) {
      const name = translator.contextToKit(context);
      this.#release(member.id, { index, context: name });
    }
  }
}

/**
 * Returns the messages to send immediately. They include vote requests: the
 * core sends these only when the write is durable, but the etcd library does
 * not wait. Each vote request is placed before the first message of its term.
 */
function inSendingOrder(
  messages: readonly Message[],
  afterPersist: readonly Message[],
): Message[] {
  const ordered = [...messages];
  for (const request of afterPersist.filter(asksForVote)) {
    const at = ordered.findIndex((other) => madeIn(other) >= request.term);
    ordered.splice(at < 0 ? ordered.length : at, 0, request);
  }
  return ordered;
}

function asksForVote({ type }: Message): boolean {
  return type === "requestVote";
}

/**
 * Returns the term in which a message was created. A pre-vote contains the next
 * term.
 */
function madeIn({ type, term }: Message): Term {
  return type === "requestPreVote" ? term - 1 : term;
}

/**
 * Returns the node's votes for itself that become durable with this Ready, in
 * order.
 */
function findOwnVotes(
  { node, id }: Member,
  { hardState, softState, messages, messagesAfterPersist }: Ready,
): Pick<KitMessage, "type" | "term">[] {
  const requests = inSendingOrder(messages, messagesAfterPersist)
    .filter(({ type }) => type === "requestVote" || type === "requestPreVote");
  // Each campaign asks every peer once, so the messages to one peer show all
  // campaigns.
  const peer = requests[0]?.to;
  if (peer !== undefined) {
    return requests.filter(({ to }) => to === peer).map(({ type, term }) => ({
      type: type === "requestVote" ? "vote-response" : "pre-vote-response",
      term,
    }));
  }
  const { term, role } = node;
  if (role === "candidate" && hardState?.vote === id) {
    return [{ type: "vote-response", term }];
  }
  return softState?.role === "preCandidate" && role === "preCandidate"
    ? [{ type: "pre-vote-response", term: term + 1 }]
    : [];
}

function push<T>(queues: Map<number, T[]>, id: number, item: T): void {
  const queue = queues.get(id);
  if (queue === undefined) queues.set(id, [item]);
  else queue.push(item);
}
