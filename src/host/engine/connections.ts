/**
 * The connections of a host to other hosts. If a host cannot be reached, its
 * messages go through a third host that has a member of the same group.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import type {
  Envelope,
  PeerState,
  SnapshotTransfer,
  Transport,
} from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";
import type { FrameDropped } from "./outbox.ts";
import { type PeerChange, PeerStates } from "./peer_states.ts";
import { type RelayPeers, RelayService } from "./relay.ts";
import { RelayRoutes } from "./relay_routes.ts";

/** Dependencies of {@linkcode Connections}. */
export interface ConnectionsOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clock: Pick<Clock, "now">;
  readonly transport: Pick<Transport, "send" | "sendSnapshot">;
  /** Returns the members of a group that runs on this host. */
  readonly peersOf: (group: GroupId) => RelayPeers | undefined;
  /** Called with this host's own messages that could not be sent. */
  readonly onDropped: FrameDropped;
}

/**
 * Sends messages and snapshots, either directly or through a third host. It
 * never sends the same message in both ways, because a proposal could then be
 * applied twice.
 */
export class Connections {
  readonly #options: ConnectionsOptions;
  /** Last reported connection state of each host. */
  readonly states: ReadonlyMap<string, PeerState>;
  readonly relay: RelayService;
  readonly #peers: PeerStates;
  readonly #routes: RelayRoutes;

  constructor(options: ConnectionsOptions) {
    this.#options = options;
    const routes = this.#routes = new RelayRoutes({
      ...options,
      connect: (address) => this.sendDirectly(address, []),
    });
    this.#peers = new PeerStates((address) => routes.forget(address));
    this.states = this.#peers.byAddress;
    this.relay = new RelayService({
      ...options,
      routes,
      transport: {
        send: (address, envelopes) => this.sendDirectly(address, envelopes),
        sendSnapshot: (...args) => options.transport.sendSnapshot(...args),
      },
    });
  }

  /** Returns true if a host is connected and does not respond late. */
  isConnected(address: string | undefined): boolean {
    return address !== undefined && this.states.has(address) &&
      !this.#routes.isLost(address);
  }

  /** Returns the client address of another host, or `null` if unknown. */
  clientAddressAt(address: string): string | null {
    const state = this.states.get(address);
    return state?.type === "connected" ? state.clientAddress : null;
  }

  /**
   * Returns the features that another host knows. Returns an empty list if that
   * host is not connected.
   */
  featuresAt(address: string): readonly string[] {
    const state = this.states.get(address);
    return state?.type === "connected" ? state.features ?? [] : [];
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

  /** Called with each state that the transport reports. */
  update(address: string, state: PeerState): PeerChange {
    this.#routes.update(address, state);
    return this.#peers.update(address, state, this.#options.clock.now());
  }

  /**
   * Connects to hosts that this host may have to reach quickly. Followers send
   * each other messages only when the leader fails. The election should not have
   * to wait for new connections then.
   *
   * A member that reads its log applies old configurations first. There, a
   * former member can have the address of this host.
   */
  prepare(addresses: readonly string[]): void {
    for (const address of addresses) {
      const isOwn = address === this.#options.address;
      if (!isOwn && !this.states.has(address)) this.sendDirectly(address, []);
    }
  }

  /** See {@linkcode RelayRoutes.heard}. */
  heard(address: string): void {
    this.#routes.heard(address);
  }

  /** Sends messages of this host. Like `send` of the transport. */
  send(address: string, envelopes: readonly Envelope[]): boolean {
    if (!this.#routes.isLost(address)) {
      return this.sendDirectly(address, envelopes);
    }
    const { onDropped } = this.#options;
    const isTrying = this.#routes.noteAttempt(address);
    const direct: Envelope[] = [];
    const unsent: Envelope[] = [];
    const frames = new Map<string, Envelope[]>();
    for (const envelope of envelopes) {
      const { isOrdered = false } = envelope;
      const relay = isTrying || isOrdered
        ? this.#relayFor(address, envelope.group)
        : undefined;
      if (relay !== undefined) {
        const frame = frames.get(relay) ?? [];
        frame.push({ ...envelope, relay: { type: "to", address } });
        frames.set(relay, frame);
      } else if (isOrdered) unsent.push(envelope);
      else direct.push(envelope);
    }
    // The transport may silently drop what waits for a lost host. The outcome of
    // a proposal would then be unknown, so report it as dropped right away.
    if (unsent.length > 0) onDropped(address, unsent);
    // Send this frame even if it is empty, so that the transport connects to
    // the host as soon as possible.
    if (!this.sendDirectly(address, direct)) onDropped(address, direct);
    for (const [relay, frame] of frames) {
      if (this.sendDirectly(relay, frame)) continue;
      this.#routes.failed(address, relay);
      onDropped(relay, frame);
    }
    return true;
  }

  /** Sends a snapshot. Like `sendSnapshot` of the transport. */
  sendSnapshot(
    address: string,
    transfer: SnapshotTransfer,
    signal: AbortSignal,
  ): Promise<void> {
    const { transport } = this.#options;
    const relay = this.#relayFor(address, transfer.group);
    if (relay === undefined) {
      return transport.sendSnapshot(address, transfer, signal);
    }
    const detour = { ...transfer, relay: { type: "to", address } } as const;
    return transport.sendSnapshot(relay, detour, signal);
  }

  /** Uses no third host. Treats an exception of the transport as "not sent". */
  sendDirectly(address: string, envelopes: readonly Envelope[]): boolean {
    try {
      return this.#options.transport.send(address, envelopes);
    } catch {
      return false;
    }
  }

  #relayFor(address: string, group: GroupId): string | undefined {
    const members = this.#options.peersOf(group)?.addresses ?? [];
    return this.#routes.relayFor(address, members);
  }
}
