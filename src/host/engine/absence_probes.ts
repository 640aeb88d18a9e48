/**
 * Wakes quiesced leaders now and then, to find out whether the members that did
 * not respond to them are back.
 *
 * @module
 */
import type { Clock } from "../../util/clock.ts";
import { Ticker } from "../../util/timers.ts";
import type { Participant } from "./participant.ts";
import type { PeerConnections } from "./peer_connections.ts";

/** Milliseconds between two checks for absent members of quiesced groups. */
const ABSENCE_CHECK_MS = 5_000;
/**
 * Groups woken per check for absent members on connected hosts, to avoid a
 * burst of heartbeats.
 */
const MAX_WOKEN = 100;

export class AbsenceProbes {
  readonly #connections: PeerConnections;
  readonly #ticker: Ticker;
  /** Quiesced leaders with absent members, probed round-robin. */
  readonly #leaders = new Set<Participant>();

  constructor(clock: Clock, connections: PeerConnections) {
    this.#connections = connections;
    this.#ticker = new Ticker({
      clock,
      tickMs: ABSENCE_CHECK_MS,
      phase: clock.random(),
      onTick: () => this.#probe(),
    });
  }

  /** Called after each turn in which the member took part. */
  track(member: Participant): void {
    if (member.absent.length > 0) {
      this.#leaders.add(member);
      this.#ticker.start();
    } else this.#leaders.delete(member);
  }

  delete(member: Participant): void {
    this.#leaders.delete(member);
  }

  close(): void {
    this.#ticker.stop();
  }

  /**
   * Wakes one quiesced group, round-robin, to probe its absent members. One is
   * enough for a lost host, because its reconnection notifies all groups
   * (H107).
   *
   * Also wakes groups with absent members on connected hosts. Such a member may
   * have started after its host connected, and a new member or a learner has to
   * wait for the leader to contact it.
   */
  #probe(): void {
    const groups = [...this.#leaders].filter(({ absent }) => absent.length > 0);
    if (groups.length === 0) this.#ticker.stop();
    const reachable = groups.filter(({ absent, peers }) =>
      absent.some((id) => this.#connections.isConnected(peers.addressOf(id)))
    ).slice(0, MAX_WOKEN);
    for (const member of new Set([...groups.slice(0, 1), ...reachable])) {
      // `track` may add the group again, at the end.
      this.#leaders.delete(member);
      member.checkAbsentMembers();
    }
  }
}
