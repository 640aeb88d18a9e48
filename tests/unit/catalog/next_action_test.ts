/** Tests what a host decides about its own member of a group. */
import { assert, assertEquals } from "@std/assert";
import { describe, it } from "node:test";
import {
  type LocalState,
  nextAction,
} from "../../../src/catalog/reconcile/next_action.ts";
import { needsRemovedHost } from "../../../src/catalog/reconcile/removed_host.ts";
import {
  checkStates,
  DRAFTS,
  ENTRIES,
  pick,
} from "../../support/catalog/states.ts";
import type { Draw } from "../../support/random.ts";

const STORED: LocalState = {
  id: 1,
  isWitness: false,
  isCurrent: true,
  entry: undefined,
  endReason: undefined,
  isEnding: false,
  hasData: true,
  hasStep: false,
  isBuilding: false,
  phase: undefined,
  isLoading: false,
  awaitsFence: false,
};
const SERVED_END_REASONS = ["deleted", "replaced", "moved"] as const;
const END_REASONS = [...SERVED_END_REASONS, "canceled", "abandoned"] as const;

const decide = (state: Partial<LocalState>) =>
  nextAction({ ...STORED, ...state });
const typeOf = (state: Partial<LocalState>) => decide(state).type;

describe("a listed group", () => {
  it("resumes during a replay, but only if the host has its data", () => {
    const state = { entry: ENTRIES.active, isCurrent: false };
    assertEquals(decide(state), { type: "start", name: "a" });
    assertEquals(typeOf({ ...state, hasData: false }), "wait");
  });

  it("starts under the name that the application knows", () => {
    for (const entry of [ENTRIES.unclaimed, DRAFTS.accepted]) {
      assertEquals(decide({ entry, hasData: false }), {
        type: "start",
        name: "a",
      });
    }
  });

  it("bootstraps on its initial members", () => {
    const entry = ENTRIES.bootstrapping;
    assertEquals(decide({ entry }), {
      type: "start",
      name: "a",
      members: entry.members,
    });
    assertEquals(typeOf({ entry, id: 3 }), "wait");
  });

  it("is served once it has started, and then needs no more work", () => {
    const entry = ENTRIES.active;
    assertEquals(decide({ entry, phase: "started" }), {
      type: "adopt",
      phase: "serving",
    });
    assertEquals(typeOf({ entry, phase: "serving" }), "settle");
  });

  it("is kept in sync, but not served, if it is unclaimed", () => {
    const entry = ENTRIES.unclaimed;
    assertEquals(decide({ entry, phase: "started" }), {
      type: "adopt",
      phase: "adopted",
    });
    assertEquals(typeOf({ entry, phase: "adopted" }), "wait");
  });
});

describe("an unlisted group", () => {
  it("is deleted during a replay only if it has served", () => {
    const deleted = END_REASONS.filter((endReason) =>
      typeOf({ endReason, isCurrent: false }) === "delete"
    );
    assertEquals(deleted, [...SERVED_END_REASONS]);
    for (const endReason of END_REASONS) {
      assertEquals(typeOf({ endReason }), "delete");
    }
  });

  it("is reported if nothing explains its data", () => {
    assertEquals(typeOf({}), "report");
    assertEquals(typeOf({ isEnding: true }), "wait");
    assertEquals(typeOf({ isWitness: true }), "delete");
  });
});

function generate(draw: Draw): LocalState {
  const flip = () => draw(2) === 0;
  const listed = [...Object.values(ENTRIES), ...Object.values(DRAFTS)]
    .filter((entry) => "group" in entry);
  const entry = flip() ? pick(draw, listed) : undefined;
  return {
    id: 1 + draw(3),
    isWitness: draw(4) === 0,
    isCurrent: flip(),
    entry,
    endReason: flip() ? pick(draw, END_REASONS) : undefined,
    isEnding: flip(),
    hasData: flip(),
    hasStep: flip(),
    isBuilding: draw(4) === 0,
    phase: pick(draw, [undefined, undefined, "started", "adopted", "serving"]),
    isLoading: draw(4) === 0,
    awaitsFence: entry !== undefined && "move" in entry && flip(),
  };
}

it("no state makes a host lose data, or serve a group too early", () => {
  const types = checkStates(generate, (state) => {
    const { entry, endReason, hasData, isCurrent, isWitness } = state;
    const action = nextAction(state);
    if (action.type === "delete") {
      assert(entry === undefined, "deletes a listed group");
      assert(!state.isBuilding, "deletes a draft under its builder");
      assert(
        endReason !== undefined || isWitness,
        "deletes data without an end reason",
      );
      assert(
        isCurrent || SERVED_END_REASONS.some((one) => one === endReason),
        "trusts an old list",
      );
    }
    if (action.type === "start") {
      assert(entry !== undefined && state.phase === undefined);
      assert(isCurrent || hasData, "creates a member during a replay");
      assertEquals(
        action.members !== undefined,
        entry.stage === "bootstrapping",
      );
      if (action.members) {
        assert(isCurrent, "bootstraps during a replay");
        assert(action.members.some(({ id }) => id === state.id));
      }
      const isOwnDraft = entry.stage === "restoring" &&
        entry.builder === state.id;
      assert(!isOwnDraft, "starts a draft that may be incomplete");
    }
    if (action.type === "adopt") {
      assert(state.phase === "started" && !isWitness);
      assert(!state.isLoading, "serves a restored group before its data");
      assert(!state.awaitsFence, "serves a group that may have moved");
      assertEquals(
        entry?.stage,
        action.phase === "serving" ? "active" : "unclaimed",
      );
    }
    if (action.type === "settle" && entry === undefined) {
      assert(!hasData && !state.hasStep && !state.isBuilding, "forgets data");
    } else if (action.type === "settle") {
      assert(
        entry?.stage === "active" && !entry.isCanceled,
        "forgets a change",
      );
      assert(!state.awaitsFence, "forgets a fence");
    }
    return action.type;
  });
  assertEquals(types, ["adopt", "delete", "report", "settle", "start", "wait"]);
});

describe("a removed host", () => {
  const running = { lastIndex: 5, stopped: null };
  const stoppedBy = (code: "machineFailed" | "removed") => ({
    lastIndex: 5,
    stopped: { code, message: code },
  });
  const [needed, released] = [true, false].map((mayNeedRemovedHost) => ({
    mayNeedRemovedHost,
  }));

  it("stays for a running member until the group removes it", () => {
    assert(needsRemovedHost(running, released));
    assert(!needsRemovedHost(stoppedBy("removed"), needed));
  });

  it("stays for a failed member until the other hosts release it", () => {
    for (const own of [stoppedBy("machineFailed"), undefined]) {
      assert(needsRemovedHost(own, undefined));
      assert(needsRemovedHost(own, needed));
      assert(!needsRemovedHost(own, released));
    }
  });

  it("does not stay for an empty member, or for a group that has ended", () => {
    assert(!needsRemovedHost({ ...running, lastIndex: 0 }, needed));
    assert(!needsRemovedHost(running, null));
  });
});
