/**
 * The nodes of a scenario, the network between them, and a trace of what
 * happens.
 *
 * @module
 */
import type { MemberId, Message, Term } from "../../../src/core/mod.ts";
import type {
  KitEntry,
  KitError,
  KitMessage,
  KitReadState,
  KitSnapshot,
  KitStepError,
  StartOperation,
} from "./kit_types.ts";
import { Member } from "./member.ts";
import { Translator } from "./translate.ts";

/** A message in flight. */
export interface Envelope {
  /** The message in the format of the conformance kit. */
  readonly message: KitMessage;
  /**
   * Passes the message to its receiver. Returns the error if the core refuses
   * it.
   */
  readonly deliver: (receiver: Member) => KitError | undefined;
}

/** The events of one step. */
export interface Trace {
  readonly applied: Record<string, KitEntry[]>;
  readonly installed: Record<string, KitSnapshot>;
  readonly readStates: Record<string, KitReadState[]>;
  readonly sent: KitMessage[];
  readonly stepErrors: KitStepError[];
  delivered: number;
  dropped: number;
  error: KitError | undefined;
}

function emptyTrace(): Trace {
  return {
    applied: {},
    installed: {},
    readStates: {},
    sent: [],
    stepErrors: [],
    delivered: 0,
    dropped: 0,
    error: undefined,
  };
}

/** All nodes and the network between them. */
export class World {
  readonly translator: Translator = new Translator();
  readonly members: Map<MemberId, Member> = new Map();
  /** The events of the current step. */
  trace: Trace = emptyTrace();
  /** Messages in flight, in the order in which they were sent. */
  #network: Envelope[] = [];

  /** Starts a new step. */
  beginStep(): void {
    this.trace = emptyTrace();
  }

  /** Creates a node. */
  start(id: MemberId, operation: StartOperation): void {
    this.members.set(id, new Member(id, operation, this.translator));
  }

  /** Returns an existing node. */
  member(id: MemberId): Member {
    const member = this.members.get(id);
    if (member === undefined) throw new RangeError(`there is no node ${id}`);
    return member;
  }

  /** Ids of all nodes, ascending. */
  get ids(): MemberId[] {
    return [...this.members.keys()].sort((a, b) => a - b);
  }

  /** Sends a message. */
  post(envelope: Envelope): void {
    this.#network.push(envelope);
    this.trace.sent.push(envelope.message);
  }

  /**
   * Sends messages of a core. Messages that the kit does not know are dropped.
   */
  send(messages: readonly Message[]): void {
    for (const message of messages) {
      const envelope = this.toEnvelope(message);
      if (envelope !== undefined) this.post(envelope);
    }
  }

  /**
   * Converts a message of a core. Returns `undefined` if the kit has no such
   * message.
   */
  toEnvelope(message: Message): Envelope | undefined {
    const shown = this.translator.messageToKit(message);
    if (shown === undefined) return undefined;
    const carried = withoutExtras(message);
    return {
      message: shown,
      deliver: (receiver) => deliverTo(receiver, carried),
    };
  }

  /**
   * Delivers all messages that are in flight to a node at this moment.
   *
   * @param type Delivers only messages of this type.
   * @returns The number of messages.
   */
  deliver(to: MemberId, type?: string): number {
    const receiver = this.members.get(to);
    if (receiver === undefined) return 0;
    const mine = this.#take((message) => isFor(message, to, type));
    for (const { message, deliver } of mine) {
      this.trace.delivered++;
      const error = deliver(receiver);
      if (error === undefined) continue;
      const from = message.from === "storage" ? 0 : message.from;
      this.trace.stepErrors.push({
        node: to,
        from,
        type: message.type,
        error,
      });
    }
    return mine.length;
  }

  /**
   * Drops the messages in flight to a node, except those that the node sent to
   * itself.
   */
  drop(to: MemberId, type?: string): void {
    const lost = this.#take((message) =>
      isFor(message, to, type) && message.from !== to &&
      message.from !== "storage"
    );
    this.trace.dropped += lost.length;
  }

  #take(wanted: (message: KitMessage) => boolean): Envelope[] {
    const taken = this.#network.filter(({ message }) => wanted(message));
    this.#network = this.#network.filter((one) => !taken.includes(one));
    return taken;
  }
}

/**
 * Removes the bootstrap configuration from an append. The kit does not have it,
 * because all its nodes start with the same configuration.
 */
function withoutExtras(message: Message): Message {
  return message.type === "appendEntries" && message.bootstrapConf !== undefined
    ? { ...message, bootstrapConf: undefined }
    : message;
}

function isFor(message: KitMessage, to: MemberId, type?: string): boolean {
  return message.to === to && (type === undefined || message.type === type);
}

/** Converts a message of the kit, and passes the result to `receiver`. */
export function stepAll(
  receiver: Member,
  translator: Translator,
  message: KitMessage,
): KitError | undefined {
  const term: Term = receiver.node.term;
  for (const each of translator.messagesFromKit(message, term)) {
    const error = deliverTo(receiver, each);
    if (error !== undefined) return error;
  }
  return undefined;
}

function deliverTo(receiver: Member, message: Message): KitError | undefined {
  switch (receiver.node.step(message)) {
    case "unknownPeer":
      return "unknown-peer";
    case "proposalDropped":
      // If a leader of the etcd library refuses a change, it appends an empty
      // entry instead.
      return message.type === "propose" && message.change !== null
        ? proposeEmptyInstead(receiver)
        : "proposal-dropped";
    default:
      return undefined;
  }
}

/** Proposes an empty entry instead of a change that the core has refused. */
export function proposeEmptyInstead(member: Member): KitError | undefined {
  if (member.node.role !== "leader") return "proposal-dropped";
  const outcome = member.node.propose([new Uint8Array()]);
  return outcome.type === "dropped" ? "proposal-dropped" : undefined;
}
