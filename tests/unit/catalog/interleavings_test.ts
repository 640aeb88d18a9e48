/**
 * Interleaves the steps of random calls for one name in two clusters. Any call may
 * die at any step, and other calls may commit between its decision and its change.
 */
import { assert, assertEquals } from "@std/assert";
import { it } from "node:test";
import {
  decideBegin,
  decideCancel,
  decideFinish,
  describeArrival,
  findMoving,
  findRollback,
} from "../../../src/catalog/decisions/moves.ts";
import {
  decideCancellation,
  decideDeletion,
  decideRemoval,
  decideVacancy,
  findDraft,
} from "../../../src/catalog/decisions/names.ts";
import {
  decideAcceptance,
  decideDraft,
  type RestorePurpose,
} from "../../../src/catalog/decisions/restores.ts";
import {
  activation,
  attempt,
  cancellation,
  decision,
  deletion,
  nextRevision,
  promotion,
  removal,
  request,
} from "../../../src/catalog/list/changes.ts";
import {
  draftOf,
  groupOf,
  ISSUED_ABOVE,
  moveOf,
  type MovePlan,
  numberOf,
} from "../../../src/catalog/list/entries.ts";
import { ListModel } from "../../support/catalog/list_model.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";

const NAME = "a";
const SEEDS = 120;
const STEPS = 600;
const MAX_CALLS = 6;

/** The data of a group. */
interface Copy {
  /** Shared by the copies that a move or a rollback has made of one group. */
  readonly tenant: symbol;
  readonly purpose?: RestorePurpose;
  isAccepted?: boolean;
  isFenced?: boolean;
  /** True once all hosts have confirmed its forced deletion. */
  isStopped?: boolean;
}

type Call = Generator<unknown, void>;

class Site extends ListModel {
  readonly copies = new Map<number, Copy>();
  readonly cluster;
  readonly #seen;
  /** The name's active group at the latest check. */
  #named: { group: number; isMoving: boolean } | undefined;

  constructor(clusterId: number, seen: Set<string>) {
    super();
    this.cluster = { clusterId, deployment: `site-${clusterId}` };
    this.#seen = seen;
  }

  copyOf(group: number | undefined) {
    return present(this.copies.get(present(group)));
  }

  *createGroup(force: boolean): Call {
    yield* this.perform(decideVacancy, NAME);
    this.apply(request(NAME, undefined, { force }));
  }

  *deleteGroup(isForced: boolean): Call {
    const begun = this.apply(deletion(NAME, isForced));
    const step = yield* this.perform(decideDeletion, NAME, begun);
    if (step.type === "refuse" || !step.result) return;
    for (const next of this.perform(decideRemoval, step.result, { isForced })) {
      yield;
      if (next.type !== "confirm") continue;
      this.copyOf(numberOf(next.entry)).isStopped = true;
      this.#seen.add("forced deletion");
    }
  }

  *cancelRestore(): Call {
    const group = groupOf(this.list.all.get(draftOf(NAME)));
    const draft = findDraft(this.list, `number:${group}`);
    if (draft === undefined) return;
    const { type } = yield* this.perform(decideCancellation, draft);
    if (type === "done") assert(!this.copyOf(group).isAccepted);
  }

  *restore(purpose: RestorePurpose, tenant = Symbol()): Call {
    const group = ISSUED_ABOVE + this.apply(nextRevision([])).revision;
    const restore = { ...purpose, group, name: NAME };
    this.copies.set(group, { purpose, tenant });
    const drafted = yield* this.perform(decideDraft, restore, 1);
    if (drafted.type === "refuse" || drafted.result === undefined) return;
    yield;
    const loaded = { firstTerm: 11, keyed: undefined };
    const { type } = yield* this.perform(decideAcceptance, restore, loaded);
    this.copyOf(group).isAccepted = type === "done";
    this.#seen.add(`${purpose.kind} ${type}`);
  }

  *rollBack(): Call {
    const entry = this.list.all.get(NAME);
    const move = entry && findRollback(this.list, entry);
    if (move === undefined) return;
    const copy = this.copyOf(move.group);
    copy.isFenced = true;
    yield;
    yield* this.restore({ kind: "rollback", move }, copy.tenant);
  }

  /** Begins a move, or runs beside the other movers of an unfinished one. */
  *move(
    to: Site,
    plans: Map<MovePlan, Site>,
    { cancels }: { cancels: boolean },
  ): Call {
    const group = groupOf(this.list.all.get(NAME)) ?? 0;
    const { clusterId, deployment } = to.cluster;
    const own = { id: `${plans.size}`, group, to: deployment, clusterId };
    plans.set(own, to);
    const begun = yield* this.perform(decideBegin, NAME, own);
    if (begun.type === "refuse") return;
    const plan = begun.result;
    yield;
    if (!cancels && findMoving(this.list, NAME, plan)) {
      const copy = this.copyOf(plan.group);
      copy.isFenced = true;
      yield* to.restore({ kind: "arrival", move: plan }, copy.tenant);
    }
    to.apply(decision(plan, null));
    const ask = () => describeArrival(to.list, NAME, plan, to.cluster).verdict;
    do yield; while (ask() === "restoring");
    const verdict = ask();
    if (verdict === "unknown") return;
    const end = verdict === "arrived" ? decideFinish : decideCancel;
    const { type } = yield* this.perform(end, NAME, plan);
    // The source finds no reason to object to the destination's decision.
    assertEquals(type, "done");
    this.#seen.add(verdict);
  }

  /** Does what the hosts do in the background. */
  *reconcile({ abandons }: { abandons: boolean }): Call {
    const [entry, draft] = [NAME, draftOf(NAME)].map((name) =>
      this.list.all.get(name)
    );
    yield;
    if (entry?.stage === "requested") this.apply(attempt(entry, []));
    else if (entry?.stage === "bootstrapping") {
      if (!this.copies.has(entry.group)) {
        this.copies.set(entry.group, { tenant: Symbol() });
      }
      this.apply(activation(entry, entry.group));
    } else if (entry?.stage === "deleting" || entry?.stage === "deleted") {
      if (entry.stage === "deleting") this.copyOf(entry.group).isFenced = true;
      this.apply(removal(entry, draft));
    } else if (draft?.stage === "accepted") {
      if (entry?.stage === "active") this.copyOf(entry.group).isFenced = true;
      this.apply(promotion(draft, entry));
    } else if (draft?.stage === "restoring" && abandons) {
      this.apply(cancellation(draft, "abandoned"));
    }
  }

  /** Checks how the name has changed, and returns the copy that accepts writes. */
  check(): Copy | undefined {
    const [entry, before] = [this.list.all.get(NAME), this.#named];
    const isListed = entry?.stage === "active" || entry?.stage === "deleting" ||
      entry?.stage === "abandoned";
    const group = isListed ? numberOf(entry) : undefined;
    if (before?.isMoving) {
      const hasMoved = this.list.endReasonOf(before.group) === "moved";
      assert(
        hasMoved || moveOf(entry)?.group === before.group,
        "a moving group has changed",
      );
    }
    if (before && before.group !== group) {
      const { isFenced, isStopped } = this.copyOf(before.group);
      assert(isFenced || isStopped, "a group that serves has lost its name");
    }
    const isMoving = entry?.stage === "active" && !!entry.move &&
      !entry.isCanceled;
    this.#named = group === undefined ? undefined : { group, isMoving };
    if (group === undefined) return;
    const copy = this.copyOf(group);
    const { isAccepted, purpose } = copy;
    assert(!purpose || isAccepted, "an unaccepted draft has got the name");
    if (before && before.group !== group) {
      const isOwn = purpose?.kind === "rollback" &&
        purpose.move.group === before.group;
      assert(
        isOwn || purpose?.kind === "replace",
        "a group was replaced unasked",
      );
    }
    return copy.isFenced || copy.isStopped ? undefined : copy;
  }
}

function runSeed(seed: number, seen: Set<string>) {
  const random = new Random(seed);
  const sites = [new Site(1, seen), new Site(2, seen)];
  const plans = new Map<MovePlan, Site>();
  const decided = new Map<MovePlan, number | null>();
  const pick = <T>(all: readonly T[]) => present(all[random.below(all.length)]);
  const newCall = () => {
    const site = pick(sites);
    const other = present(sites.find((one) => one !== site));
    const isRare = random.chance(0.25);
    if (random.chance(0.45)) return site.reconcile({ abandons: isRare });
    if (random.chance(0.4)) return site.move(other, plans, { cancels: isRare });
    return pick([
      site.createGroup(isRare),
      site.deleteGroup(random.chance(0.5)),
      site.cancelRestore(),
      site.restore({ kind: pick(["new", "replace"]), isForced: isRare }),
      site.rollBack(),
      site.rollBack(),
    ]);
  };
  const calls: Call[] = [];
  for (let step = 0; step < STEPS; step++) {
    const at = random.below(MAX_CALLS);
    const call = calls[at] ??= newCall();
    if (call.next().done || random.chance(0.03)) delete calls[at];
    const [first, second] = sites.map((site) => site.check());
    assert(
      !first || first.tenant !== second?.tenant,
      "two copies accept writes",
    );
    for (const [plan, to] of plans) {
      const group = to.list.arrivalOf(plan);
      if (decided.has(plan)) {
        assertEquals(group, decided.get(plan), "a move was decided twice");
      } else if (group !== undefined) decided.set(plan, group);
    }
  }
}

it("no interleaving of calls loses a group, or lets two copies of it serve", () => {
  const seen = new Set<string>();
  for (let seed = 1; seed <= SEEDS; seed++) {
    try {
      runSeed(seed, seen);
    } catch (cause) {
      throw new Error(`Seed ${seed} has failed`, { cause });
    }
  }
  const restores = ["new", "replace", "arrival", "rollback"].flatMap((
    kind,
  ) => [`${kind} done`, `${kind} refuse`]);
  assertEquals(
    seen,
    new Set([...restores, "arrived", "refused", "forced deletion"]),
  );
});
