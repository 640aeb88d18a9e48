/** Tests how a host decides to advance an unfinished entry of the list. */
import { assert, assertEquals, equal } from "@std/assert";
import { describe, it } from "node:test";
import * as changes from "../../../src/catalog/list/changes.ts";
import { isDraft, isEnding } from "../../../src/catalog/list/entries.ts";
import {
  type EntryState,
  nextStep,
} from "../../../src/catalog/reconcile/next_step.ts";
import {
  checkStates,
  DRAFTS,
  ENTRIES,
  GROUP,
  memberOf,
  pick,
  statusOf,
} from "../../support/catalog/states.ts";
import type { Draw } from "../../support/random.ts";

const LEADER = { ...statusOf(), absent: [] };
const FOLLOWER = { ...LEADER, id: 2, role: "follower" } as const;
const WAIT = { type: "wait" } as const;

function decide(entry: EntryState["entry"], state: Partial<EntryState> = {}) {
  return nextStep({
    entry,
    partner: undefined,
    catalog: LEADER,
    own: statusOf(),
    runsPartner: true,
    failed: [],
    isBuilding: false,
    predatesRecovery: false,
    missed: undefined,
    ...state,
  });
}

describe("a creation", () => {
  const entry = ENTRIES.bootstrapping;

  it("records the name before the group becomes active", () => {
    const command = changes.activation(entry, GROUP);
    assertEquals(decide(entry), { type: "recordName", command });
  });

  it("waits until all initial members have data", () => {
    const own = statusOf({
      members: [memberOf(1), memberOf(2, { matchIndex: 0 })],
    });
    assertEquals(decide(entry, { own }), WAIT);
  });

  it("is withdrawn after a recovery, unless this host can rescue its data", () => {
    const state = { predatesRecovery: true };
    assertEquals(decide(entry, state), {
      type: "propose",
      command: changes.withdrawal(entry),
    });
    assertEquals(decide(entry, { ...state, missed: GROUP }), {
      type: "propose",
      command: changes.lateRescue(entry, GROUP),
    });
  });
});

describe("a draft", () => {
  const { accepted, restoring } = DRAFTS;
  const command = changes.cancellation(restoring, "abandoned");

  it("is canceled by its builder once the call has ended", () => {
    assertEquals(decide(restoring, { isBuilding: true }), WAIT);
    assertEquals(decide(restoring), { type: "propose", command });
  });

  it("is canceled by the leader only after asking a builder that is still a member", () => {
    const catalog = { ...LEADER, id: 2 };
    assertEquals(decide(restoring, { catalog }), {
      type: "askBuilder",
      address: "host-1:1",
      command,
    });
    assertEquals(decide(restoring, { catalog: FOLLOWER }), WAIT);
    assertEquals(
      decide(restoring, { catalog: { ...catalog, members: [memberOf(2)] } }),
      { type: "propose", command },
    );
  });

  it("takes a reserved name at once, and an active one after the switch", () => {
    for (
      const [partner, type] of [
        [ENTRIES.reserved, "propose"],
        [ENTRIES.active, "switch"],
      ] as const
    ) {
      const command = changes.promotion(accepted, partner);
      assertEquals(decide(accepted, { partner }), { type, command });
    }
  });
});

it("a deletion fences the group, and removes the name's draft with it", () => {
  const [entry, partner] = [ENTRIES.deleting, DRAFTS.restoring];
  const command = changes.removal(entry, partner);
  assertEquals(decide(entry, { partner }), { type: "fence", command });
});

it("any host with a member fences a moving group, even if the move is canceled", () => {
  for (const entry of [ENTRIES.moving, ENTRIES.canceled]) {
    assertEquals(decide(entry, { catalog: FOLLOWER }), { type: "fenceMove" });
  }
});

function generate(draw: Draw): EntryState {
  const flip = () => draw(2) === 0;
  const [named, drafts] = [Object.values(ENTRIES), Object.values(DRAFTS)];
  const entry = flip() ? pick(draw, named) : pick(draw, drafts);
  const drawStatus = () =>
    statusOf({
      id: 1 + draw(3),
      role: pick(draw, ["leader", "leader", "follower"]),
      members: [1, 2, 3].filter(() => draw(8) > 0).map((id) =>
        memberOf(
          id,
          pick(draw, [
            {},
            {},
            {},
            { matchIndex: 0 },
            { state: "probe", lastContactMs: 60_000 },
          ]),
        )
      ),
    });
  return {
    entry,
    partner: isDraft(entry)
      ? pick(draw, named)
      : pick(draw, [undefined, ...drafts]),
    catalog: { ...drawStatus(), absent: [] },
    own: "group" in entry && draw(4) > 0 ? drawStatus() : undefined,
    runsPartner: flip(),
    failed: flip() ? [] : [1 + draw(2)],
    isBuilding: flip(),
    predatesRecovery: draw(4) === 0,
    missed: undefined,
  };
}

it("no state makes a host free a name or end a group that may still serve", () => {
  const types = checkStates(generate, (state) => {
    const { catalog, entry, own, partner } = state;
    const step = nextStep(state);
    const { type } = step;
    if (type === "wait") return type;
    const proposes = (command: unknown) =>
      "command" in step && equal(step.command, command);
    if (type !== "propose" && type !== "askBuilder") {
      assert(own, "has no member");
    }
    if (type === "fence") assertEquals(entry.stage, "deleting");
    if (type === "switch") {
      assert(entry.stage === "accepted" && state.runsPartner);
    }
    if (isDraft(entry)) {
      assert(!isEnding(partner), "changes a deleted name's draft");
    }
    switch (entry.stage) {
      case "active":
        assert(entry.move && type === "fenceMove", "ends an active group");
        break;
      case "deleting":
        assertEquals(type, "fence", "frees a name without a fence");
        break;
      case "accepted":
        assert(
          proposes(changes.promotion(entry, partner)),
          "cancels an accepted draft",
        );
        assertEquals(type === "switch", partner?.stage === "active");
        break;
      case "restoring":
        if (entry.builder === catalog.id) assert(!state.isBuilding);
        else {
          assertEquals(catalog.role, "leader");
          const canAsk = catalog.members.some(({ id }) => id === entry.builder);
          assertEquals(type === "askBuilder", canAsk);
        }
        break;
      case "requested":
      case "bootstrapping":
        assertEquals(
          proposes(changes.withdrawal(entry)),
          state.predatesRecovery,
        );
        assertEquals(
          proposes(changes.activation(entry, GROUP)),
          type === "recordName",
        );
        if (type === "recordName") {
          assert(
            own?.role === "leader" &&
              own.members.every((one) => one.matchIndex),
          );
        }
        break;
      default:
        assert(entry.stage === "deleted" || entry.stage === "orphaned");
    }
    return type;
  });
  assertEquals(types, [
    "askBuilder",
    "fence",
    "fenceMove",
    "propose",
    "recordName",
    "switch",
    "wait",
  ]);
});
