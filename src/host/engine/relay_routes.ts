/**
 * Chooses a third host for the messages to a host that cannot be reached.
 *
 * @module
 */
import type { PeerState } from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";

/**
 * A transport tries to connect to a host only while it gets messages for that
 * host. After this many milliseconds without messages, the transport may have
 * stopped trying, although the host is reachable again. So the next messages,
 * except ordered ones, are sent directly and not through a relay.
 */
const TRYING_MS = 5_000;
/**
 * Milliseconds for which a relay is not used after it could not reach a host.
 * The time doubles with each failure up to the maximum. This limits the traffic
 * for a host that is down.
 */
const FIRST_PAUSE_MS = 250;
const MAX_PAUSE_MS = 4_000;

/** A host to which the connection failed. */
interface Loss {
  /** Time from which relays are used. */
  readonly relaysFrom: number;
  /** Time at which the transport last got a reason to connect. */
  triedAt: number;
  /** Relays that could not reach the host, by address. */
  readonly pauses: Map<string, { readonly ms: number; readonly until: number }>;
}

/** Dependencies of {@linkcode RelayRoutes}. */
export interface RelayRoutesOptions {
  /** The address of this host. */
  readonly address: string;
  readonly clock: Pick<Clock, "now">;
  /** Asks the transport to connect to a host. */
  readonly connect: (address: string) => void;
}

/** The hosts that this host cannot reach directly, and the relays to them. */
export class RelayRoutes {
  readonly #options: RelayRoutesOptions;
  /** The hosts whose state is not `connected`. */
  readonly #losses = new Map<string, Loss>();

  constructor(options: RelayRoutesOptions) {
    this.#options = options;
  }

  /** Returns true if the connection to a host has failed or is late. */
  isLost(address: string): boolean {
    return this.#losses.has(address);
  }

  /** Called with each state that the transport reports. */
  update(address: string, state: PeerState): void {
    if (state.type === "connected") {
      this.#losses.delete(address);
      for (const { pauses } of this.#losses.values()) pauses.delete(address);
      return;
    }
    const now = this.#options.clock.now();
    const { pauses = new Map(), relaysFrom = 0 } = this.#losses.get(address) ??
      {};
    // A host that refuses connections has usually stopped. Relays would then
    // only delay the election of a new leader. But the host may also be
    // running behind a firewall, so use relays after a short pause.
    const isRefused = state.type === "unreachable" && state.refused;
    this.#losses.set(address, {
      relaysFrom: isRefused ? relaysFrom || now + FIRST_PAUSE_MS : 0,
      triedAt: now,
      pauses,
    });
  }

  forget(address: string): void {
    this.#losses.delete(address);
  }

  /**
   * Called when a frame has arrived from a host. Connects to this host again if
   * the transport has stopped trying.
   */
  heard(address: string): void {
    const loss = this.#losses.get(address);
    const now = this.#options.clock.now();
    if (loss === undefined || now - loss.triedAt < TRYING_MS) return;
    loss.triedAt = now;
    this.#options.connect(address);
  }

  /**
   * Records that a frame goes to a host. Returns true if the host is lost, and
   * the transport is already trying to connect to it.
   */
  noteAttempt(address: string): boolean {
    const loss = this.#losses.get(address);
    if (loss === undefined) return false;
    const now = this.#options.clock.now();
    const isTrying = now - loss.triedAt < TRYING_MS;
    loss.triedAt = now;
    return isTrying;
  }

  /** Returns one of `candidates` that may be able to reach `address`. */
  relayFor(address: string, candidates: readonly string[]): string | undefined {
    const { address: own, clock, connect } = this.#options;
    const loss = this.#losses.get(address);
    if (loss === undefined || clock.now() < loss.relaysFrom) return undefined;
    for (const relay of candidates) {
      if (relay === address || relay === own) continue;
      if (clock.now() < (loss.pauses.get(relay)?.until ?? 0)) continue;
      if (!this.#losses.has(relay)) return relay;
      // Ask the transport to connect to the relay. It may be reachable again.
      connect(relay);
      this.failed(address, relay);
    }
    return undefined;
  }

  /** Called if a relay could not pass on a message to `address`. */
  failed(address: string, relay: string): void {
    const pauses = this.#losses.get(address)?.pauses;
    const before = pauses?.get(relay);
    const now = this.#options.clock.now();
    // Messages that were sent before the first failure count only once.
    if (before !== undefined && now < before.until) return;
    const ms = before === undefined
      ? FIRST_PAUSE_MS
      : Math.min(2 * before.ms, MAX_PAUSE_MS);
    pauses?.set(relay, { ms, until: now + ms });
  }
}
