/**
 * The model of one cluster: which groups have served a tenant, what each has
 * acknowledged, and which of them an operator has agreed to lose.
 *
 * @module
 */
import {
  type CatalogEntry,
  isEnding,
  ISSUED_ABOVE,
  moveOf,
  type MovePlan,
  numberOf,
} from "../../../../../src/catalog/list/entries.ts";
import type { Entries } from "../../../../../src/catalog/list/view.ts";
import type { GroupId } from "../../../../../src/core/types.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import { NUMBER_PREFIX } from "../../../../../src/util/group_selector.ts";
import { addCount } from "../../../../../src/util/maps.ts";
import type { Writes } from "./machines.ts";

/** A group that has served a tenant. Each restore or recovery creates another. */
export class Copy {
  readonly name: string;
  readonly group: GroupId;
  readonly label: string;
  /** The acknowledged writes, which a linearizable read must find. */
  readonly keys = new Set<string>();
  /** The name of its entry. `undefined` until a recovered catalog has started. */
  listedAs: string | undefined;
  /** True once an operator's deletion or replacement has begun to take effect. */
  isDiscarded = false;
  /** The copies that a move has made of it, which must have all of its writes. */
  readonly successors: Copy[] = [];
  /** True once a move has copied it, or it has lost its name. */
  hasEnded = false;
  /** True once its state has the second version of its machine. */
  isUpgraded = false;
  /** True if it has survived a recovery. */
  isRecovered = false;
  /** True if it has begun with a backup, and not with a move's arrival. */
  isRestored = false;
  /** The copy that it has replaced, whose tokens its own must exceed. */
  replaced: Copy | undefined;
  readonly tokens: Record<"revision" | "term", number>[] = [];
  /** The writes of its backup, which even a stale read must find. */
  #restored: readonly string[] = [];
  /** What readers have seen before the restoring call returned. */
  #early: Writes[] | undefined = [];

  constructor(name: string, group: GroupId, site: string) {
    this.name = name;
    this.group = group;
    this.label = `group ${group} ("${name}" in ${site})`;
  }

  acknowledge(key: string): void {
    this.keys.add(key);
    for (const copy of this.successors) copy.acknowledge(key);
  }

  /** Called when `next` begins to serve. */
  continueIn(next: Copy): void {
    this.hasEnded = true;
    this.successors.push(next);
    next.isUpgraded ||= this.isUpgraded;
    next.restoredFrom(this.keys);
  }

  restoredFrom(keys: Iterable<string>): void {
    this.#restored = [...keys];
    for (const key of this.#restored) this.keys.add(key);
    for (const writes of this.#early ?? []) this.check(writes, this.#restored);
    this.#early = undefined;
  }

  checkStale(writes: Writes): void {
    this.#early?.push(writes);
    this.check(writes, this.#restored);
  }

  check(writes: Writes, expected: readonly string[]): void {
    const lost = expected.find((key) => !writes.has(key));
    if (lost !== undefined) {
      fail("acknowledgedDurable", `${this.label} has lost the write ${lost}`);
    }
    const [doubled] = [...writes].find(([, count]) => count > 1) ?? [];
    if (doubled !== undefined) {
      fail("exactlyOnce", `${this.label} has applied ${doubled} twice`);
    }
  }

  addToken(token: Copy["tokens"][number]): void {
    this.tokens.push(token);
    for (const kind of ["revision", "term"] as const) {
      if (!this.replaced?.tokens.some((old) => old[kind] >= token[kind])) {
        continue;
      }
      fail("catalog", `${this.label} repeats a ${kind} of its predecessor`);
    }
  }
}

/** One plan, from when a mover proposes it. */
export class Move {
  readonly plan: MovePlan;
  /** The copy that was last backed up for it. */
  source: Copy | undefined;
  /** The copy in the destination. */
  arrived: Copy | undefined;
  /** True once an operator has taken the responsibility for its end. */
  isForced = false;
  #reported: string | undefined;

  constructor(plan: MovePlan) {
    this.plan = plan;
  }

  /** Called when a command succeeds. */
  report(result: "canceled" | "finished"): void {
    this.#reported ??= result;
    if (this.#reported === result || this.isForced) return;
    fail("catalog", `The move ${this.plan.id} was both finished and canceled`);
  }
}

export class Copies {
  /** The names that an operator has forced, with calls that may come late. */
  readonly forced = new Set<string>();
  /** Counts the restored groups of each name. */
  readonly promotions = new Map<string, number>();
  readonly #site: string;
  readonly #isTenant: (name: string) => boolean;
  /** The calls that may discard a name's group, or may still take effect. */
  readonly #permits = new Map<string, number>();
  readonly #moves: ReadonlyMap<string, Move>;
  /** The latest move of each group that the list has shown. */
  #leaving = new Map<GroupId, Move>();
  #movedAway = new Set<string>();
  /** The cluster that first issued each revision or `ctx.id` of each tenant. */
  readonly #issued = new Map<string, number>();
  #recoveries = 0;
  #all = new Map<GroupId, Copy>();

  constructor(
    site: string,
    isTenant: (name: string) => boolean,
    moves: ReadonlyMap<string, Move>,
  ) {
    this.#moves = moves;
    this.#site = site;
    this.#isTenant = isTenant;
  }

  get all(): ReadonlyMap<GroupId, Copy> {
    return this.#all;
  }

  /** Allows the loss of a name's group, until the returned function is called. */
  permit(name: string): () => void {
    addCount(this.#permits, name, 1);
    return () => void addCount(this.#permits, name, -1);
  }

  countPermits(name: string): number {
    return this.#permits.get(name) ?? 0;
  }

  /** Called with the revision or the `ctx.id` of a new write. */
  issue(copy: Copy, number: number): void {
    const key = `${number} of "${copy.name}"`;
    const first = this.#issued.get(key);
    this.#issued.set(key, first ?? this.#recoveries);
    // The hosts' clocks skip the time that a cluster's recovery takes, so only its
    // own catalog separates a tenant's restore from the earlier ones.
    const isRepeated = copy.isRecovered
      ? first !== undefined
      : copy.isRestored && first === this.#recoveries;
    if (isRepeated) fail("catalog", `${copy.label} repeats the number ${key}`);
  }

  /** Begins a new history with the writes that have survived, by group. */
  recover(
    survived: ReadonlyMap<GroupId, Iterable<string>>,
    known: ReadonlyMap<GroupId, Copy>,
  ): void {
    this.#recoveries++;
    this.#all = new Map();
    this.#leaving = new Map();
    this.#movedAway = new Set();
    for (const [group, keys] of survived) {
      const old = known.get(group);
      if (old === undefined) continue;
      const copy = this.#add(old.name, group);
      for (const key of keys) copy.keys.add(key);
      copy.isDiscarded = old.isDiscarded;
      copy.isRecovered = true;
      copy.isUpgraded = old.isUpgraded;
    }
  }

  /** Called for each newer version of the list. */
  observe(list: Entries): void {
    for (const [group, copy] of this.#all) {
      const selector = NUMBER_PREFIX + group;
      copy.listedAs ??= list.all.has(selector) ? selector : copy.name;
      const entry = list.all.get(copy.listedAs);
      const isListed = numberOf(entry) === group;
      if (isListed) this.#observeMove(copy, entry);
      if (isListed && !isEnding(entry)) continue;
      const isPermitted = !copy.isDiscarded && this.#checkEnd(copy, list) ||
        this.#permits.has(copy.listedAs);
      if (!copy.isDiscarded && !isPermitted && copy.keys.size > 0) {
        fail(
          "acknowledgedDurable",
          `${copy.label} has lost its name, although no operator asked for that`,
        );
      }
      copy.isDiscarded = true;
      copy.hasEnded ||= !isListed;
    }
    for (const entry of list.all.values()) {
      const { name } = entry;
      if (entry.stage === "bootstrapping" && !list.predatesRecovery(entry)) {
        const revision = entry.group - ISSUED_ABOVE;
        if (list.predatesRecovery({ revision })) {
          fail("catalog", `A lost cluster may have used group ${entry.group}`);
        }
      }
      if (entry.stage !== "active" || !this.#isTenant(name)) continue;
      if (this.#all.has(entry.group)) continue;
      const others = [...this.#all.values()].filter((one) => one.name === name);
      const last = others.findLast(({ listedAs }) => listedAs === name);
      const kept = others.find((copy) =>
        !copy.isDiscarded && copy.keys.size > 0
      );
      const copy = this.#add(name, entry.group);
      copy.listedAs = name;
      this.#checkStart(copy, last, list);
      if (entry.isRestored) {
        addCount(this.promotions, name, 1);
        copy.isRestored = ![...this.#moves.values()].some(({ plan }) =>
          list.arrivalOf(plan) === entry.group
        );
        if (last && list.endReasonOf(last.group) === "replaced") {
          copy.replaced = last;
        }
      } else if (kept !== undefined && entry.group > kept.group) {
        fail(
          "acknowledgedDurable",
          `"${name}" has come back empty, although ${kept.label} has its data`,
        );
      }
    }
  }

  #observeMove(copy: Copy, entry: CatalogEntry | undefined): void {
    const move = this.#moves.get(moveOf(entry)?.id ?? "");
    if (move === undefined) return;
    this.#leaving.set(copy.group, move);
    // A recovery that keeps the plan must not let the source accept writes.
    copy.hasEnded ||= move.arrived !== undefined;
  }

  /** Returns true if a move accounts for the end of a copy. */
  #checkEnd(copy: Copy, list: Entries): boolean {
    const move = this.#leaving.get(copy.group);
    const hasMoved = list.endReasonOf(copy.group) === "moved";
    if (move === undefined) return hasMoved && copy.isRecovered;
    if (hasMoved) this.#movedAway.add(copy.name);
    if (move.isForced || hasMoved === (move.arrived !== undefined)) {
      return hasMoved || list.endReasonOf(copy.group) === "replaced";
    }
    fail(
      hasMoved ? "acknowledgedDurable" : "catalog",
      hasMoved
        ? `${copy.label} is deleted, although it has never arrived`
        : `${copy.label} is deleted or replaced, although it has arrived elsewhere`,
    );
  }

  /** Links a new copy to the one that a move has copied. */
  #checkStart(copy: Copy, last: Copy | undefined, list: Entries): void {
    const { group, label, name } = copy;
    const hasMovedAway = this.#movedAway.delete(name);
    const move = [...this.#moves.values()]
      .find(({ plan }) => list.arrivalOf(plan) === group);
    if (move !== undefined) {
      if (move.arrived?.group === group) return;
      if (move.arrived !== undefined) {
        fail("acknowledgedDurable", `${label} repeats ${move.arrived.label}`);
      }
      move.arrived = copy;
      if (move.source?.successors.length && !move.isForced) {
        fail("catalog", `${label} is a second copy of ${move.source.label}`);
      }
      return move.source?.continueIn(copy);
    }
    if (hasMovedAway && !this.forced.has(name)) {
      fail("catalog", `${label} has taken a name that has moved`);
    }
    const isRevived = last && this.#leaving.has(last.group) &&
      list.endReasonOf(last.group) === "replaced" && !this.#permits.has(name) &&
      last.successors.length === 0;
    if (!isRevived) return;
    last.continueIn(copy);
    if (list.unclaimed(name).length === 0) return;
    fail("acknowledgedDurable", `${label} is revived beside an unclaimed copy`);
  }

  /** Called when a host deletes the data of a group. */
  checkDeletion(group: GroupId, address: string): void {
    const copy = this.#all.get(group);
    if (!copy || copy.isDiscarded || copy.keys.size === 0) return;
    if (this.#permits.has(copy.name) && copy.listedAs === undefined) return;
    fail(
      "acknowledgedDurable",
      `${address} deletes ${copy.label}, although no operator asked for that`,
    );
  }

  #add(name: string, group: GroupId): Copy {
    const copy = new Copy(name, group, this.#site);
    this.#all.set(group, copy);
    return copy;
  }
}
