/**
 * A simulated reader of the change feed.
 *
 * @module
 */
import { formatCursor } from "../../codec/cursor.ts";
import { isRaftError } from "../../contracts/errors.ts";
import { LocalGroup } from "../../host/local_group.ts";
import type { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";

/** Maximum time for which a reader stays with one member. */
const MAX_STAY_MS = 3_000;
/** Probability, per event, that a reader pauses or switches members. */
const PAUSE_RATE = 0.05;
const MAX_PAUSE_MS = 300;
/** Probability, per visit, that a reader starts over from a query's cursor. */
const QUERY_RATE = 0.3;

/** A reader's subscription to one member. */
interface Visit {
  readonly member: SimMember;
  readonly handle: GroupHandle;
  readonly left: AbortController;
}

/**
 * Follows the feed of a group from its beginning, and moves between the members
 * with its cursor or that of a query. After the fault phase, it stays with one
 * member.
 */
export class FeedReader {
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  /** See `FeedChecks`. */
  #position = 0;
  #after = formatCursor(null, 0);
  #visit: Visit | undefined;
  #isPaused = false;

  constructor(group: SimGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
  }

  /** Visits one member after the other. */
  start(): void {
    const delayMs = this.#random.below(MAX_STAY_MS);
    this.#group.time.later(delayMs, { type: "client" }, () => {
      this.#move();
      if (!this.#group.world.isCalm) this.start();
    });
  }

  /**
   * True while the member throttles its readers or installs a snapshot. Readers
   * are notified of the gap only after the installation finishes.
   */
  get isDelayed(): boolean {
    const handle = this.#visit?.member.handle;
    const member = handle && LocalGroup.memberOf(handle);
    if (member === undefined) return false;
    return member.feed.isDelaying ||
      !member.isStopped && member.snapshots.isInstalling;
  }

  /**
   * Checks at the end of a run that the reader has received all of its member's
   * events.
   */
  check(): void {
    if (this.#visit === undefined || this.#isPaused) return;
    const { handle, member: { core, handle: current, id } } = this.#visit;
    if (handle !== current || core === undefined) return;
    const { appliedIndex, behind, ready } = handle.status();
    if (!ready || behind) return;
    // The feed learns of entries in the same turn as the core.
    const index = Math.min(appliedIndex, core.appliedIndex);
    this.#group.feed.waits(id, this.#position, index);
  }

  #move(): void {
    this.#visit?.left.abort();
    this.#visit = undefined;
    const member = this.#random.pick(this.#group.members);
    const { handle } = member;
    if (handle === undefined) return;
    const visit = this.#visit = { member, handle, left: new AbortController() };
    this.#follow(visit)
      .catch((error) => this.#failed(visit, error))
      .catch((error) => this.#group.time.fail(error));
    this.#tryForeignCursor(visit).catch((error) => {
      if (!isRaftError(error)) this.#group.time.fail(error);
      else if (error.code === "compacted") {
        this.#group.marks.hit("feedForeignCursor");
      }
    });
  }

  async #tryForeignCursor(
    { handle, left: { signal }, member }: Visit,
  ): Promise<void> {
    const after = formatCursor("f".repeat(16), 0);
    for await (const _ of handle.watch({ after, signal })) {
      fail(
        "changeFeed",
        `The feed of member ${member.id} accepts a cursor of another history`,
      );
    }
  }

  async #follow({ handle, left: { signal }, member }: Visit): Promise<void> {
    const { feed, marks } = this.#group;
    if (feed.lastQuery !== undefined && this.#random.chance(QUERY_RATE)) {
      this.#after = feed.lastQuery.cursor;
      this.#position = feed.lastQuery.position;
      marks.hit("feedAfterQuery");
    }
    let isResumed = this.#position > 0;
    for await (const item of handle.watch({ after: this.#after, signal })) {
      feed.received(member.id, this.#position++, item);
      this.#after = item.cursor;
      if (isResumed) marks.hit("feedResumed");
      isResumed = false;
      if (!this.#random.chance(PAUSE_RATE)) continue;
      if (this.#random.chance(0.5)) return this.#move();
      await this.#pause();
    }
    if (!signal.aborted) this.#visit = undefined;
  }

  async #pause(): Promise<void> {
    const delayMs = this.#random.below(MAX_PAUSE_MS);
    this.#isPaused = true;
    await this.#group.time.sleep(delayMs, { type: "client" });
    this.#isPaused = false;
  }

  #failed(visit: Visit, error: unknown): void {
    if (!isRaftError(error)) throw error;
    if (visit !== this.#visit) return;
    this.#visit = undefined;
    if (error.code !== "compacted") return;
    const { feed, marks } = this.#group;
    const { index = 0 } = error;
    this.#after = formatCursor(feed.historyId, index);
    this.#position = feed.gap(visit.member.id, this.#position, index);
    marks.hit("feedGap");
    this.#move();
  }
}
