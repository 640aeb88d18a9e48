/**
 * Failure detection on a transport with `idleMs`. A quiesced member sends no
 * heartbeats, so it relies on a broken connection to notice that a peer has
 * failed. Such a transport has closed the connection by then (H107).
 *
 * @module
 */
import type { CoreConfig } from "../../core/config.ts";
import type { Message } from "../../core/message.ts";
import type { RawNode } from "../../core/raw_node.ts";
import { jointVote } from "../../core/tracker.ts";
import type { MemberId } from "../../core/types.ts";
import type { HostEngine } from "../engine/host_engine.ts";
import type { Peers } from "./peers.ts";

/** Maximum time that a waking leader waits for a quorum, in election timeouts. */
const WAKING_TIMEOUTS = 4;

/** Has no effect if the transport keeps its connections open. */
export class IdleLinks {
  readonly #core: RawNode;
  readonly #engine: HostEngine;
  readonly #peers: Peers;
  #wasQuiesced = false;
  /** Ticks since this leader woke. `undefined` once a quorum has responded. */
  #wakingTicks: number | undefined;
  /** The members that have answered a heartbeat since then. */
  readonly #responders = new Set<MemberId>();
  #keepOpenCount = 0;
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

  /**
   * True if a member with live queries must keep its group awake. Its own
   * connections do not show whether the leader can still reach it, or a quorum.
   * A group with witnesses accepts this risk, so that they can hibernate.
   */
  get needsHeartbeats(): boolean {
    return this.#engine.transport.idleMs !== undefined &&
      this.#core.conf.witnesses.length === 0;
  }

  /**
   * Called for each message from the leader. Returns true if it clears
   * {@linkcode isLeaderInDoubt}.
   */
  heardLeader(): boolean {
    if (this.#engine.transport.idleMs === undefined) return false;
    const wasQuiesced = this.#wasQuiesced;
    this.#wasQuiesced = this.#core.quiesced;
    return wasQuiesced && !this.#wasQuiesced;
  }

  /**
   * Called for each message. A proposal or a ping does not count as a response,
   * because it proves nothing about the connection to its sender.
   */
  heard(message: Message): void {
    if (this.#wakingTicks === undefined || this.#core.quiesced) return;
    if (message.type !== "heartbeatResponse" || message.sentAt === 0) return;
    this.#responders.add(message.from);
  }

  /**
   * Slows down the ticks of a waking leader until a quorum has responded. New
   * connections in both directions take about ten round trips, so between distant
   * sites it would otherwise step down each time it wakes. Its heartbeats still
   * come within three quarters of an election timeout.
   */
  skipsTick({ electionTicks, heartbeatTicks }: CoreConfig): boolean {
    if (this.#wakingTicks === undefined || this.#core.quiesced) return false;
    const { conf: { voters, votersOutgoing }, id: self, role } = this.#core;
    const responds = (id: MemberId) => id === self || this.#responders.has(id);
    if (
      role !== "leader" || jointVote(voters, votersOutgoing, responds) === "won"
    ) {
      this.#wakingTicks = undefined;
      return false;
    }
    const stride = Math.min(
      WAKING_TIMEOUTS,
      Math.max(1, Math.floor(0.75 * electionTicks / heartbeatTicks)),
    );
    return this.#wakingTicks++ % stride !== 0;
  }

  /** Called after each tick of the core, which is when a leader quiesces. */
  ticked(): void {
    if (this.#engine.transport.idleMs !== undefined && this.#core.quiesced) {
      this.#wakingTicks = 0;
      this.#responders.clear();
    }
  }

  /**
   * Connects to the members that can lead. A failure wakes this member. Witnesses
   * are left out, so that they can hibernate.
   */
  probe(): void {
    if (this.#engine.transport.idleMs === undefined) return;
    const { conf: { voters, witnesses }, id: self } = this.#core;
    for (const id of voters) {
      if (id === self || witnesses.includes(id)) continue;
      const address = this.#peers.addressOf(id);
      if (address) this.#engine.connections.send(address, []);
    }
  }

  /** Keeps the connections of {@linkcode probe} open while `work` runs. */
  async keepOpenDuring(work: () => Promise<void>): Promise<void> {
    if (this.#keepOpenCount++ === 0) this.#probeRegularly();
    try {
      await work();
    } finally {
      if (--this.#keepOpenCount === 0 && this.#timer !== undefined) {
        this.#engine.clock.clearTimer(this.#timer);
      }
    }
  }

  #probeRegularly(): void {
    const { clock, transport: { idleMs } } = this.#engine;
    if (idleMs === undefined) return;
    this.probe();
    this.#timer = clock.setTimer(
      () => this.#probeRegularly(),
      Math.ceil(idleMs / 2),
    );
  }
}
