/**
 * The last reported state of the connection to each other host.
 *
 * @module
 */
import type { PeerState } from "../../contracts/transport.ts";

/** Largest number of addresses whose last connection state is kept. */
const MAX_PEERS = 4_096;
/**
 * Minimum time between two reports that the same host rejects connections, in
 * milliseconds. A different reason does not shorten this time.
 */
const REPORT_PAUSE_MS = 60_000;

/** The effect of a report. `returned` if the host was unreachable before. */
export type PeerChange = "unchanged" | "late" | "changed" | "returned";

/** Stores the states of connections, and filters out repeated reports. */
export class PeerStates {
  readonly #states = new Map<string, PeerState>();
  readonly byAddress: ReadonlyMap<string, PeerState> = this.#states;
  /** Time at which a refused handshake was last reported, by host. */
  readonly #reportedAt = new Map<string, number>();
  readonly #onForgotten: (address: string) => void;

  /** @param onForgotten Called when an address is evicted. */
  constructor(onForgotten: (address: string) => void) {
    this.#onForgotten = onForgotten;
  }

  /**
   * Stores the state of a connection. A host that responds late keeps its
   * state, because it may only be busy or far away.
   */
  update(address: string, state: PeerState, now: number): PeerChange {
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
      this.#onForgotten(address);
      return;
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
