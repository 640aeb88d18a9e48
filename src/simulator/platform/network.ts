/**
 * The network between members. It loses, duplicates, delays and reorders
 * messages. Each direction of a link can be cut or clogged separately (H10,
 * H142).
 *
 * @module
 */
import type { Envelope } from "../../contracts/transport.ts";
import type {
  ConfChangeEntry,
  Entry,
  GroupId,
  MemberId,
} from "../../core/types.ts";
import type { MarkCounter } from "../base/marks.ts";
import type { NetworkOptions, PartitionShape } from "../options/options.ts";
import type { SimRandom } from "../base/prng.ts";

export type InflightChange = Pick<ConfChangeEntry, "index" | "change">;

export interface Packet {
  readonly group: GroupId;
  readonly message: Envelope["message"];
  /**
   * The sending and receiving hosts. Needed because host-level messages carry
   * no member ids.
   */
  readonly link: Link;
  /** Packets are numbered in the order in which the network accepts them. */
  readonly sequence: number;
  readonly sentAt: number;
  /** The `generation` of the sending process. */
  readonly generation: number;
  /** Whether this packet is a duplicate. */
  readonly copy: boolean;
}

/** A message that travels on a connection instead of in a packet. */
export type Carried = Pick<Packet, "group" | "message">;

/** The connection between two members, in one direction. */
export interface Link {
  readonly from: MemberId;
  readonly to: MemberId;
}

/**
 * What happens to an arriving packet. A number means a further delay in
 * milliseconds.
 */
export type Arrival = "delivered" | "cut" | "void" | number;

export interface NetworkParts {
  readonly options: NetworkOptions;
  readonly random: SimRandom;
  readonly marks: MarkCounter;
  /** Schedules the arrival of a packet at the end of its link. */
  deliver(delayMs: number, packet: Packet): void;
}

/** Duplicates at least this old hit the coverage mark `packetReplayedLate`. */
const LATE_MS = 30_000;

/** The network in the recovery phase. */
export const CALM_NETWORK: NetworkOptions = {
  minDelayMs: 1,
  spreadMs: 3,
  slowRate: 0,
  slowSpreadMs: 0,
  lossRate: 0,
  duplicateRate: 0,
  replayMs: 0,
  duplicateProposals: false,
};

/** All host ids are smaller than this. */
export const MAX_ID = 64;

export class SimNetwork {
  /** Additional fraction of lost messages during a `lossBurst` fault. */
  burstRate = 0;
  readonly #parts: NetworkParts;
  #options: NetworkOptions;
  /** Whether the fault phase is over, after which duplicates are dropped. */
  isCalm = false;
  #sequence = 0;
  /** Number of partitions that cut each link. */
  readonly #cuts: number[];
  /** Time until which each link holds packets back. */
  readonly #cloggedUntil: number[];
  /** Newest packet delivered on each link. */
  readonly #newest: number[];
  /** Packets in flight that can change a log, except duplicates. */
  readonly #appends = new Set<Packet>();
  /** Returns the messages that travel on connections instead of in packets. */
  #carried: () => Iterable<Carried> = () => [];

  constructor(parts: NetworkParts) {
    this.#options = parts.options;
    this.#parts = parts;
    const links = MAX_ID * MAX_ID;
    this.#cuts = new Array<number>(links).fill(0);
    this.#cloggedUntil = new Array<number>(links).fill(0);
    this.#newest = new Array<number>(links).fill(-1);
  }

  /** Sends a message. It may arrive once, several times or never. */
  send(
    { group, message, link = message }:
      & Pick<Packet, "group" | "message">
      & Partial<Pick<Packet, "link">>,
    generation: number,
    now: number,
  ): void {
    const sequence = this.#sequence++;
    const sent = { sequence, sentAt: now, generation, copy: false };
    const packet = { group, message, link, ...sent };
    const { duplicateRate } = this.#options;
    const random = this.#parts.random;
    if (random.chance(this.lossRate)) {
      this.#parts.marks.hit("packetLost");
    } else {
      if (mayChangeLog(message)) this.#appends.add(packet);
      this.#parts.deliver(this.drawLatency(), packet);
    }
    if (!random.chance(duplicateRate) || !this.#mayRepeat(message)) return;
    this.#parts.marks.hit("packetDuplicated");
    const delay = this.drawLatency() + random.below(this.#options.replayMs + 1);
    this.#parts.deliver(delay, { ...packet, copy: true });
  }

  /** Fraction of messages that are lost on their first transmission. */
  get lossRate(): number {
    return Math.min(0.9, this.#options.lossRate + this.burstRate);
  }

  /**
   * Returns the milliseconds until a clogged link delivers again, or 0 if the
   * link is not clogged.
   */
  clogMs({ from, to }: Link, now: number): number {
    return Math.max(0, (this.#cloggedUntil[from * MAX_ID + to] ?? 0) - now);
  }

  /**
   * Registers a function that returns the messages that travel on connections
   * instead of in packets.
   */
  alsoCarries(carried: () => Iterable<Carried>): void {
    this.#carried = carried;
  }

  /** Draws whether a connection breaks between two snapshot chunks. */
  breaks(): boolean {
    const { lossRate } = this.#options;
    // A quarter of the loss rate, rounded down.
    const permille = Math.round((lossRate + this.burstRate) * 1000) >> 2;
    return this.#parts.random.chance(permille / 1000);
  }

  /**
   * Membership changes in undelivered messages of a group, without duplicates.
   * The index of a proposed change is `Infinity`.
   */
  inflightChanges(group: GroupId): InflightChange[] {
    return this.#onTheirWay().filter((packet) => packet.group === group)
      .flatMap(({ message }): readonly (InflightChange | Entry)[] =>
        message.type === "propose" && message.change !== null
          ? [{ index: Infinity, change: message.change.change }]
          : entriesIn(message)
      )
      .filter((entry) => "change" in entry);
  }

  /**
   * Entries in undelivered messages to a member of a group, without duplicates.
   */
  inflightEntries(group: GroupId, to: MemberId): Entry[] {
    return this.#onTheirWay()
      .filter(({ group: own, message }) => own === group && message.to === to)
      .flatMap(({ message }) => entriesIn(message));
  }

  arrive(packet: Packet, now: number): Arrival {
    const arrival = this.#decideArrival(packet, now);
    if (typeof arrival !== "number") this.#appends.delete(packet);
    return arrival;
  }

  #decideArrival(packet: Packet, now: number): Arrival {
    const { from, to } = packet.link;
    if (this.isCalm && packet.copy) return "void";
    const link = from * MAX_ID + to;
    if ((this.#cuts[link] ?? 0) > 0) {
      this.#parts.marks.hit("packetCut");
      return "cut";
    }
    const until = this.#cloggedUntil[link] ?? 0;
    if (until > now) {
      this.#parts.marks.hit("packetClogged");
      return until - now;
    }
    this.#noteOrder(link, packet, now);
    return "delivered";
  }

  isCut(from: MemberId, to: MemberId): boolean {
    return (this.#cuts[from * MAX_ID + to] ?? 0) > 0;
  }

  /** Cuts links. Each cut needs its own {@linkcode heal}. */
  cut(links: readonly Link[]): void {
    this.#count(links, 1);
  }

  heal(links: readonly Link[]): void {
    this.#count(links, -1);
  }

  /** Holds back all packets on a link until `untilMs`. */
  clog(link: Link, untilMs: number): void {
    const at = link.from * MAX_ID + link.to;
    this.#cloggedUntil[at] = Math.max(this.#cloggedUntil[at] ?? 0, untilMs);
  }

  /**
   * Heals all links and replaces the options of the network. From now on, drops
   * old duplicates, because they could make a dead leader seem alive.
   */
  calm(options: NetworkOptions): void {
    this.isCalm = true;
    this.#options = options;
    this.burstRate = 0;
    this.#cuts.fill(0);
    this.#cloggedUntil.fill(0);
  }

  #onTheirWay(): Carried[] {
    return [...this.#appends, ...this.#carried()];
  }

  #count(links: readonly Link[], change: number): void {
    for (const { from, to } of links) {
      const at = from * MAX_ID + to;
      this.#cuts[at] = Math.max(0, (this.#cuts[at] ?? 0) + change);
    }
  }

  /** Draws the latency of a message that leaves now. */
  drawLatency(): number {
    const { minDelayMs, spreadMs, slowRate, slowSpreadMs } = this.#options;
    const slow = this.#parts.random.chance(slowRate)
      ? this.#parts.random.below(slowSpreadMs + 1)
      : 0;
    return minDelayMs + this.#parts.random.below(spreadMs + 1) + slow;
  }

  #mayRepeat(message: Packet["message"]): boolean {
    return message.type !== "propose" || this.#options.duplicateProposals;
  }

  #noteOrder(link: number, packet: Packet, now: number): void {
    const newest = this.#newest[link] ?? -1;
    if (packet.sequence < newest) this.#parts.marks.hit("packetReordered");
    else this.#newest[link] = packet.sequence;
    if (packet.copy && now - packet.sentAt > LATE_MS) {
      this.#parts.marks.hit("packetReplayedLate");
    }
  }
}

/** Returns true if the message contains entries or a membership change. */
export function mayChangeLog(message: Packet["message"]): boolean {
  return entriesIn(message).length > 0 ||
    message.type === "propose" && message.change !== null;
}

function entriesIn(message: Packet["message"]): readonly Entry[] {
  return message.type === "appendEntries" ? message.entries : [];
}

/** Both directions of all links between members of `left` and `right`. */
export function linksBetween(
  left: readonly MemberId[],
  right: readonly MemberId[],
): Link[] {
  return left.flatMap((from) =>
    right.flatMap((to) =>
      from === to ? [] : [{ from, to }, { from: to, to: from }]
    )
  );
}

export function drawPartition(
  shape: PartitionShape,
  ids: readonly MemberId[],
  random: SimRandom,
): Link[] {
  const order = random.shuffle(ids);
  switch (shape) {
    case "split": {
      const size = random.between(1, order.length - 1);
      return linksBetween(order.slice(0, size), order.slice(size));
    }
    case "oneWay":
      return oneWay(order, random);
    case "bridge": {
      const half = order.length >> 1;
      return linksBetween(order.slice(0, half), order.slice(half + 1));
    }
    case "chain":
      return allLinks(order).filter(({ from, to }) =>
        Math.abs(order.indexOf(from) - order.indexOf(to)) !== 1
      );
    case "star":
      return allLinks(order).filter(({ from, to }) =>
        from !== order[0] && to !== order[0]
      );
    case "random": {
      const cutRate = random.between(100, 600) / 1000;
      return allLinks(order).filter(() => random.chance(cutRate));
    }
  }
}

export function linksOf(id: MemberId, ids: readonly MemberId[]): Link[] {
  return linksBetween([id], ids.filter((other) => other !== id));
}

export function allLinks(ids: readonly MemberId[]): Link[] {
  return ids.flatMap((from) =>
    ids.flatMap((to) => from === to ? [] : [{ from, to }])
  );
}

/** Returns the links from one random set of members to the other members. */
function oneWay(order: readonly MemberId[], random: SimRandom): Link[] {
  const size = random.between(1, order.length - 1);
  const deaf = order.slice(0, size);
  const rest = order.slice(size);
  return deaf.flatMap((to) => rest.map((from) => ({ from, to })));
}
