/**
 * The connections of a host to other hosts.
 *
 * @module
 */
import type { GroupId, MemberId } from "../../core/types.ts";
import type {
  Envelope,
  PeerState,
  Transport,
} from "../../contracts/transport.ts";
import { runDetached } from "../../util/async_context.ts";
import type { Clock } from "../../util/clock.ts";

/**
 * A transport redials a lost host only while it gets frames for that host. After
 * this many milliseconds without one, it may have given up.
 */
const REDIAL_MS = 5_000;
/** Maximum number of addresses whose last connection state is kept. */
const MAX_PEERS = 4_096;
/**
 * Minimum time between two reports that the same host rejects connections, in
 * milliseconds. A different reason does not shorten this time.
 */
const REPORT_PAUSE_MS = 60_000;

/** The effect of a report. `returned` if the host was unreachable before. */
export type PeerChange = "unchanged" | "late" | "changed" | "returned";

/** The host that sent a message, as verified by the connection. */
export interface Sender {
  readonly address: string;
  /** Id of the sender's data directory, or `null` if unknown. */
  readonly storageId: string | null;
}

/** The members of a group, as the member on this host knows them. */
export interface GroupPeers {
  /** Addresses of the other members. */
  readonly addresses: readonly string[];
  /** True until the initial members have elected their first leader. */
  readonly isBootstrapping: boolean;
  addressOf(id: MemberId): string | undefined;
  /** Returns true if a removed member had this address. */
  wasRemoved(address: string): boolean;
}

export interface ConnectionsOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clientAddress: string | null;
  readonly clock: Pick<Clock, "now">;
  readonly transport: Pick<Transport, "send">;
  /** Returns the members of a group that runs on this host. */
  readonly peersOf: (group: GroupId) => GroupPeers | undefined;
}

/** Sends frames, and tracks which hosts are reachable. */
export class PeerConnections {
  readonly #options: ConnectionsOptions;
  /** The hosts that are unreachable or respond late, and when each was last tried. */
  readonly #lost = new Map<string, number>();
  /** Time at which a refused handshake was last reported, by host. */
  readonly #reportedAt = new Map<string, number>();
  /** The connected hosts from which no frame has arrived since they connected. */
  readonly #unheard = new Set<string>();
  readonly #states = new Map<string, PeerState>();
  /** Last reported connection state of each host. */
  readonly states: ReadonlyMap<string, PeerState> = this.#states;

  constructor(options: ConnectionsOptions) {
    this.#options = options;
  }

  /** Returns true if a host is connected and does not respond late. */
  isConnected(address: string | undefined): boolean {
    return address !== undefined && this.states.has(address) &&
      !this.#lost.has(address);
  }

  /** Returns true if a host is known to be unreachable or to respond late. */
  isLost(address: string | undefined): boolean {
    return address !== undefined && this.#lost.has(address);
  }

  /** Returns true if this host reaches another, but has received no frame from it. */
  isOneWay(address: string): boolean {
    return this.isConnected(address) && this.#unheard.has(address);
  }

  /** Returns the client address of a host, or `null` if unknown. */
  clientAddressAt(address: string): string | null {
    if (address === this.#options.address) return this.#options.clientAddress;
    const state = this.states.get(address);
    return state?.type === "connected" ? state.clientAddress : null;
  }

  /**
   * Describes the failed connections to the other members of a group, for an
   * error message. Connections to former members do not matter.
   */
  describeLost(group: GroupId): string {
    const { addresses = [], isBootstrapping = false } =
      this.#options.peersOf(group) ?? {};
    const lost = addresses.flatMap((address) => {
      const state = this.states.get(address);
      const isLost = state !== undefined && state.type !== "connected";
      return isLost ? [`${address}: ${state.reason}`] : [];
    });
    if (isBootstrapping) {
      lost.unshift("a new group needs all its initial members, see explain()");
    }
    return lost.length === 0 ? "" : ` (${lost.slice(0, 4).join("; ")})`;
  }

  /**
   * Stores the state of a connection. A host that responds late keeps its
   * state, because it may only be busy or far away.
   */
  update(address: string, state: PeerState): PeerChange {
    const now = this.#options.clock.now();
    if (state.type === "connected") this.#lost.delete(address);
    else this.#lost.set(address, now);
    if (state.type === "unreachable" && state.isOpen) return "late";
    const before = this.#states.get(address);
    if (state.type === "handshakeRefused") {
      const reportedAt = this.#reportedAt.get(address) ?? -Infinity;
      const isPaused = now - reportedAt < REPORT_PAUSE_MS;
      // Rate-limit these, since the peer could vary the reason each time.
      if (before?.type === "handshakeRefused" && isPaused) return "unchanged";
      this.#reportedAt.set(address, now);
    }
    if (before === undefined) this.#forgetOldest();
    if (before?.type !== "connected") this.#unheard.add(address);
    // During an outage, attempts may alternate between refusals and timeouts.
    // Report only the first refusal.
    const refused = state.type === "unreachable" &&
      (state.refused || before?.type === "unreachable" && before.refused);
    const current = refused ? { ...state, refused } : state;
    this.#states.set(address, current);
    if (before === undefined) return "changed";
    if (describeState(before) === describeState(current)) return "unchanged";
    const isReturn = before.type !== "connected" && state.type === "connected";
    return isReturn ? "returned" : "changed";
  }

  /**
   * Limits the number of stored addresses, because unknown hosts can claim any
   * address (H126).
   */
  #forgetOldest(): void {
    if (this.#states.size < MAX_PEERS) return;
    for (const address of this.#states.keys()) {
      this.#states.delete(address);
      this.#reportedAt.delete(address);
      this.#lost.delete(address);
      this.#unheard.delete(address);
      return;
    }
  }

  /**
   * Connects in advance, so that an election need not wait for connections:
   * followers talk to each other only when the leader fails.
   */
  prepare(addresses: readonly string[]): void {
    for (const address of addresses) {
      if (!this.states.has(address)) this.send(address, []);
    }
  }

  /** Called for each incoming frame, which shows that a lost host is back. */
  heard(address: string): void {
    this.#unheard.delete(address);
    const triedAt = this.#lost.get(address);
    if (triedAt === undefined) return;
    if (this.#options.clock.now() - triedAt >= REDIAL_MS) {
      this.send(address, []);
    }
  }

  /** Like `Transport.send`, but never throws. */
  send(address: string, envelopes: readonly Envelope[]): boolean {
    const { clock, transport } = this.#options;
    // After a disk replacement, old configurations list a former member here.
    if (address === this.#options.address) return false;
    let frame = envelopes;
    if (this.#lost.has(address)) {
      this.#lost.set(address, clock.now());
      // The transport may silently discard frames queued for an unreachable
      // host. Drop proposals now, so that their outcome is known.
      frame = envelopes.filter(({ isOrdered }) => !isOrdered);
    }
    try {
      // A new socket would keep the context of the call that opened it.
      return runDetached(() => transport.send(address, frame)) &&
        frame.length === envelopes.length;
    } catch {
      return false;
    }
  }
}

/**
 * Returns the part of a state whose changes are reported. It omits why a host
 * is unreachable, which can vary from one attempt to the next.
 */
function describeState(state: PeerState): string {
  switch (state.type) {
    case "connected":
      return `${state.type} ${state.clientAddress}`;
    case "unreachable":
      return `${state.type} ${state.refused}`;
    case "handshakeRefused":
      return `${state.type} ${state.reason}`;
  }
}
