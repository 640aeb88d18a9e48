/**
 * Failure detection on a transport with `idleMs`. A quiesced member sends no
 * heartbeats, so it relies on a broken connection to notice that a peer has
 * failed. Such a transport has closed the connection by then (H107).
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { HostEngine } from "../engine/turns.ts";
import type { Peers } from "./peers.ts";

/** Has no effect if the transport keeps its connections open. */
export class IdleLinks {
  readonly #core: RawNode;
  readonly #engine: HostEngine;
  readonly #peers: Peers;
  #wasQuiesced = false;
  #keeperCount = 0;
  #timer: number | undefined;

  constructor(core: RawNode, engine: HostEngine, peers: Peers) {
    this.#core = core;
    this.#engine = engine;
    this.#peers = peers;
  }

  /**
   * True if this follower has not heard from its leader since they quiesced. The
   * leader may be long gone, and a proposal sent to it would have an unknown
   * outcome.
   */
  get isLeaderInDoubt(): boolean {
    return this.#wasQuiesced && this.#core.role === "follower";
  }

  /** Called after each message of the leader. Returns true if it ends the doubt. */
  heardLeader(): boolean {
    if (this.#engine.idleMs === undefined) return false;
    const wasQuiesced = this.#wasQuiesced;
    this.#wasQuiesced = this.#core.quiesced;
    return wasQuiesced && !this.#wasQuiesced;
  }

  /**
   * Connects to the members that can lead. A failure wakes this member. Witnesses
   * are left out, so that they can hibernate.
   */
  probe(): void {
    if (this.#engine.idleMs === undefined) return;
    const { conf: { voters, witnesses }, id: self } = this.#core;
    for (const id of voters) {
      if (id === self || witnesses.includes(id)) continue;
      const address = this.#peers.addressOf(id);
      if (address) this.#engine.connections.sendDirectly(address, []);
    }
  }

  /** Keeps the connections of {@linkcode probe} open while `work` runs. */
  async keepOpenDuring(work: () => Promise<void>): Promise<void> {
    if (this.#keeperCount++ === 0) this.#probeRegularly();
    try {
      await work();
    } finally {
      if (--this.#keeperCount === 0 && this.#timer !== undefined) {
        this.#engine.clock.clearTimer(this.#timer);
      }
    }
  }

  #probeRegularly(): void {
    const { clock, idleMs } = this.#engine;
    if (idleMs === undefined) return;
    this.probe();
    this.#timer = clock.setTimer(
      () => this.#probeRegularly(),
      Math.ceil(idleMs / 2),
    );
  }
}
