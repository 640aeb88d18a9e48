// @ts-check
/**
 * Everything that can happen to a catalog, and the pairs of these operations
 * that a campaign has to reach.
 *
 * @module
 */
import type { Catalog } from "../../../../../src/catalog/types.ts";
import type * as recovery from "../../../../../src/recovery/mod.ts";
import type { MarkCounter } from "../../../../../src/simulator/base/marks.ts";

/** Each seed enables a random part of these. */
export const OPERATIONS = [
  "create",
  "delete",
  "restore",
  "clone",
  "replace",
  "cancel",
  "move",
  "changeHosts",
  "witness",
  "backUpCluster",
  "restoreCluster",
  "force",
  "truncate",
  "rollOut",
  "rollBack",
  "fail",
  "fill",
  "limit",
  "useKey",
  "runTask",
  "readLocally",
  "readRemotely",
] as const;

export type Operation = (typeof OPERATIONS)[number];

/**
 * The operation that draws each method of the API. A new method does not compile
 * until it has an entry. `null` is for methods that change nothing.
 */
export const DRAWN_BY = {
  create: "create",
  delete: "delete",
  member: "changeHosts",
  untilRemoved: "changeHosts",
  get: null,
  list: null,
  open: null,
  ready: null,
  forceNewClusterFrom: "force",
  restore: "restoreCluster",
  fetchBackup: "backUpCluster",
  verifyBackup: null,
  ToolError: null,
} satisfies Record<
  keyof Catalog<unknown> | keyof typeof recovery,
  Operation | null
>;

export type PairMark = `pair:${Operation} ${"during" | "after"} ${Operation}`;

/** Returns why a pair cannot occur, if it cannot. */
function findExcuse(one: Operation, when: string, other: Operation) {
  const once: Operation[] = ["witness", "limit"];
  const serial: Operation[] = ["changeHosts", "rollOut", "rollBack", "fill"];
  if (one === other && once.includes(one)) return "it lasts for the whole run";
  if (one === other && when === "during" && serial.includes(one)) {
    return "one operator does these in turn";
  }
  if (one === "limit" && when === "after") return "it precedes everything";
}

export const PAIR_MARKS: readonly PairMark[] = OPERATIONS.flatMap((one) =>
  OPERATIONS.flatMap((other) =>
    (["during", "after"] as const)
      .filter((when) => findExcuse(one, when, other) === undefined)
      .map((when) => `pair:${one} ${when} ${other}` as const)
  )
);

interface Span {
  readonly operation: Operation;
  /** The operations that have overlapped with this one. */
  readonly overlaps: Set<Operation>;
  /** The operations that had taken effect when this one began. */
  readonly earlier: readonly Operation[];
}

/** The operations on one cluster, through all its recoveries. */
export class PairTracker {
  readonly #marks: MarkCounter<PairMark>;
  readonly #running = new Set<Span>();
  readonly #done = new Set<Operation>();

  constructor(marks: MarkCounter<PairMark>) {
    this.#marks = marks;
  }

  /** Counts an operation whose `work` returns true, because it has taken effect. */
  async track(
    operation: Operation,
    work: () => Promise<boolean>,
  ): Promise<boolean> {
    const end = this.begin(operation);
    let hasEffect = false;
    try {
      return hasEffect = await work();
    } finally {
      end(hasEffect);
    }
  }

  /** Returns a function that ends the operation. */
  begin(operation: Operation): (hasEffect?: boolean) => void {
    const overlaps = new Set([...this.#running].map((one) => one.operation));
    const span = { operation, overlaps, earlier: [...this.#done] };
    for (const other of this.#running) other.overlaps.add(operation);
    this.#running.add(span);
    return (hasEffect = true) => {
      if (!this.#running.delete(span) || !hasEffect) return;
      this.#done.add(operation);
      for (const other of overlaps) {
        this.#marks.hit(`pair:${operation} during ${other}`);
      }
      for (const other of span.earlier) {
        this.#marks.hit(`pair:${operation} after ${other}`);
      }
    };
  }
}
