import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import {
  decideAdmission,
  decideBegin,
  decideCancel,
  decideFinish,
  describeArrival,
  findRollback,
} from "../../../src/catalog/decisions/moves.ts";
import {
  decideCancellation,
  decideCreation,
  decideDeletion,
  decideRemoval,
  decideStart,
  decideVacancy,
  findDraft,
} from "../../../src/catalog/decisions/names.ts";
import {
  decideAcceptance,
  decideDraft,
  refuseIfLost,
} from "../../../src/catalog/decisions/restores.ts";
import type { CallStep } from "../../../src/catalog/decisions/step.ts";
import {
  cancellation,
  decision,
  deletion,
  promotion,
  removal,
  request,
  rescue,
} from "../../../src/catalog/list/changes.ts";
import {
  draftOf,
  moveOf,
  type MovePlan,
} from "../../../src/catalog/list/entries.ts";
import { ListModel } from "../../support/catalog/list_model.ts";
import { present } from "../../support/present.ts";

const WEST = { deployment: "west", clusterId: 2 };
const DRAFT = 2_000_000;
const NEW = { kind: "new", isForced: false, name: "a", group: DRAFT } as const;
const LOADED = { firstTerm: 11, keyed: undefined };

const planOf = (group: number) => ({
  id: "m",
  group,
  to: "west",
  clusterId: 2,
});
const arrivalOf = (move: MovePlan) =>
  ({ kind: "arrival", move, name: "a", group: DRAFT }) as const;
const labelOf = (step: CallStep<unknown>) =>
  step.type === "refuse" ? step.code : step.type;

/** Lists the steps of an undisturbed call, up to its first wait. */
function trace(call: Iterator<CallStep<unknown>, CallStep<unknown>>) {
  const labels = [];
  for (;;) {
    const { done, value } = call.next();
    labels.push(labelOf(value));
    if (done || value.type === "wait") return labels.join(" ");
  }
}

/** Returns a list in which the name "a" has got as far as `state`. */
function listWith(state: "free" | "active" | "moving" | "canceled" | "moved") {
  const model = new ListModel();
  const plan = planOf(state === "free" ? 0 : model.create("a"));
  if (state !== "free" && state !== "active") {
    trace(model.perform(decideBegin, "a", plan));
  }
  if (state === "canceled") trace(model.perform(decideCancel, "a", plan));
  if (state === "moved") trace(model.perform(decideFinish, "a", plan));
  return { model, plan };
}

describe("a creation", () => {
  it("waits for a deletion, and for a restore that has reserved the name", () => {
    const { model } = listWith("active");
    assertEquals(decideVacancy(model, "a").type, "done");
    model.apply(deletion("a", false));
    assertEquals(decideVacancy(model, "a").type, "wait");
    model.apply(removal(model.entry("a"), undefined));
    assertEquals(decideVacancy(model, "a").type, "done");
    trace(model.perform(decideDraft, NEW, 1));
    assertEquals(decideVacancy(model, "a").type, "wait");
  });

  it("adopts an existing group with `ifMissing`, but no moved or unclaimed one", () => {
    const create = (model: ListModel, options: object) => {
      const [unclaimed] = model.list.unclaimed();
      const result = model.apply(request("a", unclaimed, options));
      return labelOf(
        decideCreation(model, "a", { ...options, ...result, unclaimed }),
      );
    };
    const rescued = new ListModel();
    rescued.apply(rescue(DRAFT, "a", undefined));
    const ifMissing = true;
    assertEquals(create(listWith("active").model, {}), "groupExists");
    assertEquals(create(listWith("active").model, { ifMissing }), "done");
    assertEquals(create(listWith("moved").model, { ifMissing }), "groupMoved");
    assertEquals(create(listWith("moved").model, { force: true }), "done");
    assertEquals(create(rescued, { ifMissing }), "groupExists");
  });

  it("never returns the member of a later group with its name", () => {
    const { model } = listWith("active");
    const first = model.entry("a");
    assertEquals(decideStart(model, first, undefined).type, "wait");
    assertEquals(decideStart(model, first, 1), { type: "done", result: 1 });
    model.apply(deletion("a", false));
    model.apply(removal(model.entry("a"), undefined));
    model.create("a");
    assertEquals(decideStart(model, first, 2), {
      type: "done",
      result: undefined,
    });
  });
});

describe("a deletion", () => {
  it("leaves the name to the hosts, unless it is forced and all of them confirm", () => {
    const { model } = listWith("active");
    model.apply(deletion("a", false));
    const remove = (isForced: boolean) =>
      trace(model.perform(decideRemoval, model.entry("a"), { isForced }));
    assertEquals(remove(false), "wait");
    assertEquals(remove(true), "commit confirm commit done");
    assertEquals(model.list.all.size, 0);
  });

  it("is refused during a move, but not once the move is canceled", () => {
    const labels = (["moving", "canceled"] as const).map((state) => {
      const { model } = listWith(state);
      return labelOf(
        decideDeletion(model, "a", model.apply(deletion("a", true))),
      );
    });
    assertEquals(labels, ["groupMoving", "done"]);
  });

  it("does not force out a later group with its name when it is retried", () => {
    const { model } = listWith("active");
    const begun = model.apply(deletion("a", true));
    const first = model.entry("a");
    model.apply(removal(first, undefined));
    model.create("a");
    model.apply(deletion("a", false));
    assertEquals(decideDeletion(model, "a", begun), {
      type: "done",
      result: undefined,
    });
    assertEquals(decideRemoval(model, first, { isForced: true }).type, "done");
  });

  it("cancels a draft only until it is accepted", () => {
    const model = new ListModel();
    const cancel = () =>
      model.perform(
        decideCancellation,
        present(findDraft(model.list, `number:${DRAFT}`)),
      );
    trace(model.perform(decideDraft, NEW, 1));
    const overtaken = cancel();
    overtaken.next();
    trace(model.perform(decideAcceptance, NEW, LOADED));
    assertEquals([trace(overtaken), trace(cancel())], ["conflict", "conflict"]);
  });
});

describe("a restore", () => {
  // The columns are: new, forced new, replace, arrival, rollback.
  const FIRST_STEPS = {
    free: "commit commit unknownGroup commit unknownGroup",
    active: "groupExists groupExists commit groupExists commit",
    moving: "groupMoving groupMoving groupMoving groupMoving groupMoving",
    canceled: "groupExists groupExists commit groupExists commit",
    moved: "groupMoved commit groupMoved commit unknownGroup",
  };
  for (const [state, expected] of Object.entries(FIRST_STEPS)) {
    it(`of a name that is ${state} begins or is refused according to its kind`, () => {
      const { model, plan } = listWith(state as keyof typeof FIRST_STEPS);
      const restores = [
        NEW,
        { ...NEW, isForced: true },
        { ...NEW, kind: "replace" },
        arrivalOf(plan),
        { ...arrivalOf(plan), kind: "rollback" },
      ] as const;
      const steps = restores.map((one) => decideDraft(model, one, 1));
      assertEquals(steps.map(labelOf).join(" "), expected);
    });
  }

  it("rolls back a canceled move only once", () => {
    const { model, plan } = listWith("canceled");
    const rollback = { ...arrivalOf(plan), kind: "rollback" } as const;
    assertEquals(findRollback(model.list, model.entry("a")), plan);
    trace(model.perform(decideDraft, rollback, 1));
    assertEquals(findRollback(model.list, model.entry("a")), undefined);
    trace(model.perform(decideAcceptance, rollback, LOADED));
    const draft = model.entry(draftOf("a"));
    assert(draft.stage === "accepted");
    model.apply(promotion(draft, model.entry("a")));
    assertEquals(labelOf(decideDraft(model, rollback, 2)), "groupExists");
  });

  it("says whether the leader or an operator has canceled its draft", () => {
    const codes = (["abandoned", "canceled"] as const).map((endReason) => {
      const model = new ListModel();
      trace(model.perform(decideDraft, NEW, 1));
      assertEquals(refuseIfLost(model.list, NEW), undefined);
      model.apply(
        cancellation(
          present(findDraft(model.list, `number:${DRAFT}`)),
          endReason,
        ),
      );
      return refuseIfLost(model.list, NEW)?.code;
    });
    assertEquals(codes, ["unreachable", "groupDeleted"]);
  });
});

describe("a move", () => {
  it("is admitted only under a free name", () => {
    const labels = (["free", "moved", "active"] as const).map((state) =>
      labelOf(decideAdmission(listWith(state).model, "a"))
    );
    assertEquals(labels, ["done", "done", "groupExists"]);
  });

  it("stops for an unclaimed copy of its own name, in either cluster", () => {
    const labels = ["a", "b"].map((owner) => {
      const free = new ListModel();
      const { model: active, plan } = listWith("active");
      const { model: moving } = listWith("moving");
      for (const model of [free, active, moving]) {
        model.apply(rescue(DRAFT, owner, undefined));
      }
      return [
        labelOf(decideAdmission(free, "a")),
        describeArrival(free.list, "a", plan, WEST).verdict,
        labelOf(decideBegin(active, "a", plan)),
        trace(moving.perform(decideCancel, "a", plan)),
        findRollback(moving.list, moving.entry("a"))?.id,
      ];
    });
    assertEquals(labels, [
      ["groupExists", "unknown", "conflict", "commit conflict", undefined],
      ["done", "awaited", "commit", "commit done", "m"],
    ]);
  });

  it("keeps the plan that was recorded first", () => {
    const { model, plan } = listWith("moving");
    assertEquals(decideBegin(model, "a", { ...plan, id: "other" }), {
      type: "done",
      result: plan,
    });
  });

  it("follows the plan that overtakes its own", () => {
    const { model, plan } = listWith("active");
    const overtaken = model.perform(decideBegin, "a", { ...plan, id: "other" });
    overtaken.next();
    trace(model.perform(decideBegin, "a", plan));
    assertEquals(overtaken.next().value, { type: "done", result: plan });
  });

  it("keeps its own plan, even if another mover has finished it", () => {
    const { model, plan } = listWith("active");
    const step = decideBegin(model, "a", plan);
    assert(step.type === "commit");
    const state = { list: model.list, committed: model.apply(step.change) };
    // A host that lags applies both changes before the call continues.
    trace(model.perform(decideFinish, "a", plan));
    assertEquals(decideBegin(state, "a", plan), { type: "done", result: plan });
  });

  it("does not begin while its name is being restored", () => {
    const { model, plan } = listWith("active");
    trace(model.perform(decideDraft, { ...NEW, kind: "replace" }, 1));
    trace(model.perform(decideBegin, "a", plan));
    assertEquals(moveOf(model.entry("a")), undefined);
  });

  it("is either finished or canceled", () => {
    const [moved, canceled] = [listWith("moved"), listWith("canceled")];
    const steps = [moved, canceled].flatMap((
      { model, plan },
    ) => [decideFinish(model, "a", plan), decideCancel(model, "a", plan)]);
    assertEquals(steps.map(labelOf), ["done", "conflict", "conflict", "done"]);
  });

  it("does not arrive if a refusal overtakes the acceptance", () => {
    const [model, plan] = [new ListModel(), planOf(7)];
    const verdict = (cluster = WEST) =>
      describeArrival(model.list, "a", plan, cluster).verdict;
    assertEquals(
      [verdict(), verdict({ ...WEST, clusterId: 3 })],
      ["awaited", "unknown"],
    );
    trace(model.perform(decideDraft, arrivalOf(plan), 1));
    const accepting = model.perform(decideAcceptance, arrivalOf(plan), LOADED);
    accepting.next();
    assertEquals(verdict(), "restoring");
    model.apply(decision(plan, null));
    assertEquals([trace(accepting), verdict()], ["conflict", "refused"]);
    assertEquals(model.entry(draftOf("a")).stage, "restoring");
  });
});
