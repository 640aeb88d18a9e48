/**
 * Tracks idle timeouts of links and the hibernation of hosts.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import type { Link } from "./network.ts";

interface Sleeper {
  readonly start: () => void;
  /** Callbacks to run once the host has started. */
  readonly held: (() => void)[];
}

export class SimIdleLinks {
  /** See `Transport.idleMs`. */
  readonly idleMs: number | undefined;
  readonly #time: VirtualTime;
  /** When each link closes, by its sender and then by its receiver. */
  readonly #closesAt = new Map<MemberId, Map<MemberId, number>>();
  readonly #sleepers = new Map<MemberId, Sleeper>();

  /** @param idleMs 0 keeps all links open. */
  constructor(time: VirtualTime, idleMs: number) {
    this.#time = time;
    this.idleMs = idleMs || undefined;
  }

  isOpen({ from, to }: Link): boolean {
    return this.idleMs === undefined ||
      this.#time.now < (this.#closesAt.get(from)?.get(to) ?? 0);
  }

  /** Records a frame. Returns true if the link was closed until now. */
  use(link: Link): boolean {
    if (this.idleMs === undefined) return false;
    const wasOpen = this.isOpen(link);
    this.#closesAt.getOrInsert(link.from, new Map()).set(
      link.to,
      this.#time.now + this.idleMs,
    );
    return !wasOpen;
  }

  /** Closes the links that an earlier process of a host has opened. */
  reset(host: MemberId): void {
    this.#closesAt.delete(host);
  }

  /** Returns true if no link from or to a host is open. */
  isUnconnected(host: MemberId): boolean {
    return this.idleMs !== undefined &&
      [...this.#closesAt].every(([from, own]) =>
        (from === host ? [...own.keys()] : [host])
          .every((to) => !this.isOpen({ from, to }))
      );
  }

  /** Lets the next connection to a host call `start`. */
  hibernate(host: MemberId, start: () => void): void {
    this.#sleepers.set(host, { start, held: [] });
  }

  /** True from {@linkcode hibernate} until {@linkcode release}. */
  isHibernating(host: MemberId): boolean {
    return this.#sleepers.has(host);
  }

  /**
   * Wakes a hibernating host, and calls `then` once it has started or crashed.
   * Returns false, without calling `then`, if it was not hibernating.
   */
  wake(host: MemberId, then: () => void): boolean {
    const sleeper = this.#sleepers.get(host);
    sleeper?.held.push(then);
    sleeper?.start();
    return sleeper !== undefined;
  }

  /** Called when a host has started its members, or has crashed. */
  release(host: MemberId): void {
    for (const run of this.#sleepers.get(host)?.held ?? []) {
      this.#time.later(0, { type: "resumed", host }, run);
    }
    this.#sleepers.delete(host);
  }
}
