/**
 * A member and its disk, as the checkers see them.
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { HardState, LogIndex, MemberId } from "../../core/types.ts";
import type { DefinedGroup } from "../../host/raft_group.ts";
import type { MarkCounter } from "../base/marks.ts";
import type { TrackedQuery } from "./copied_queries.ts";
import type { LogMirror } from "./logs.ts";

/** The public API of a group, as clients use it. */
export type GroupHandle = DefinedGroup<unknown, unknown, TrackedQuery, unknown>;

export interface DiskView {
  /** The log that survives a crash. */
  readonly durable: LogMirror;
  /** The log that the core has passed to the host, durable or not. */
  readonly written: LogMirror;
  /** Term, vote and commit index that survive a crash. */
  readonly hardState: HardState;
}

export interface MemberView {
  readonly id: MemberId;
  /** Incremented whenever the member's process starts or ends. */
  readonly generation: number;
  readonly disk: DiskView;
  /** `undefined` while the member's process is down. */
  readonly core: RawNode | undefined;
  /** Tracks whether the disk was lost. `undefined` if it cannot be lost. */
  readonly loss?: DiskLoss;
  /**
   * Whether an operator has deleted the member's data. The member never starts
   * again.
   */
  readonly isDestroyed?: boolean;
  /**
   * Whether the member has stopped permanently, for example after its removal.
   */
  readonly isRetired?: boolean;
}

export type LossKind = "emptied" | "older";

/** Tracks whether a disk was replaced by an empty or an older one (H80). */
export class DiskLoss {
  wasInjected = false;
  /** Whether a process has run in the member's place with an empty disk. */
  wasUnmounted = false;
  /**
   * Last index that the member held before it lost its disk or an operator
   * deleted its data. The leader may assume that the member still holds these
   * entries.
   */
  heldThrough: LogIndex = 0;
  /** Whether the group refused the member, which then stopped permanently. */
  isRefused = false;
  #kind: LossKind = "emptied";
  /** The index up to which the member must recover its log; 0 once it has. */
  #missingThrough: LogIndex = 0;
  readonly #owner: Pick<MemberView, "disk">;
  readonly #marks: MarkCounter;

  constructor(owner: Pick<MemberView, "disk">, marks: MarkCounter) {
    this.#owner = owner;
    this.#marks = marks;
  }

  /**
   * Records the loss of the disk. The member may have acknowledged entries that
   * are now missing.
   *
   * - `older`: the member has an older copy of the disk and must recover the
   *   missing entries. Until then, a candidate may count the member's vote only
   *   if the candidate holds all committed entries of the lost disk.
   * - `emptied`: the member has an empty disk. The group knows the id of the
   *   lost disk, so it refuses the member.
   *
   * @param committed Last index that the group has committed.
   */
  record(kind: LossKind, committed: LogIndex): void {
    const { durable } = this.#owner.disk;
    this.wasInjected = true;
    this.#kind = kind;
    this.heldThrough = Math.max(this.heldThrough, durable.lastIndex);
    this.#missingThrough = kind === "older"
      ? durable.lastIndex
      : Math.max(committed, durable.lastIndex);
  }

  /**
   * The last index that the member may have acknowledged and lost, or 0. It
   * never resets if the disk was wiped, because the group refuses the member.
   */
  get missingThrough(): LogIndex {
    const isWhole = this.#kind === "older" &&
      this.#owner.disk.durable.lastIndex >= this.#missingThrough;
    if (this.#missingThrough > 0 && isWhole) {
      this.#missingThrough = 0;
      this.#marks.hit("replacedDiskRefilled");
    }
    return this.#missingThrough;
  }

  /** Whether the member was refused or has yet to recover its log. */
  get isOpen(): boolean {
    return this.isRefused || this.missingThrough > 0;
  }

  /** Whether the member runs on an empty disk and has not been refused yet. */
  get isEmptied(): boolean {
    return !this.isRefused && this.#kind === "emptied" &&
      this.#missingThrough > 0;
  }
}
