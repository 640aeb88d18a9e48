import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import {
  type ConfChange,
  type ConfChangeStep,
  type ConfState,
  type DropReason,
  EMPTY_CONF,
  type MemberId,
  type ProposedChange,
} from "../../../src/core/mod.ts";
import {
  MAX_MEMBERS,
  validateChange,
} from "../../../src/core/validate_change.ts";
import { NOT_UTF8 } from "../../support/plain_data.ts";

const CONF: ConfState = {
  ...EMPTY_CONF,
  version: 5,
  voters: [1, 2, 3],
  learners: [4],
  removed: [9],
  addresses: [{ id: 1, address: "a:1" }, { id: 4, address: "d:1" }],
  storageIds: [{ id: 2, storageId: "aa" }],
};
const WITH_WITNESS: ConfState = {
  ...EMPTY_CONF,
  voters: [1, 2, 3],
  witnesses: [3],
};

function verdict(
  steps: readonly ConfChangeStep[],
  options: Partial<ProposedChange> & {
    readonly conf?: ConfState;
    readonly live?: readonly MemberId[];
    readonly transition?: ConfChange["transition"];
  } = {},
): DropReason | null {
  const { conf = CONF, live = [1, 2, 3, 4], transition = "auto" } = options;
  const change = options.change ?? { transition, steps };
  return validateChange(
    conf,
    { ...options, change },
    (id) => live.includes(id),
  );
}

describe("validateChange()", () => {
  it("accepts valid changes", () => {
    const fit: readonly (readonly ConfChangeStep[])[] = [
      [{ type: "addVoter", id: 4 }],
      [{ type: "addLearner", id: 5, address: "e:1" }],
      [{ type: "addStaging", id: 5 }],
      [{ type: "addWitness", id: 5 }],
      [{ type: "remove", id: 3 }],
      [{ type: "addLearner", id: 3 }],
      [{ type: "update", id: 4, address: "d:2" }],
      [{ type: "register", id: 1, storageId: "bb" }],
      [
        { type: "addVoter", id: 4 },
        { type: "remove", id: 3 },
        { type: "addLearner", id: 5 },
        { type: "register", id: 5, storageId: "cc" },
      ],
    ];
    for (const steps of fit) assertEquals(verdict(steps), null);
  });

  it("refuses every step that names a removed member", () => {
    const types = ["addVoter", "addLearner", "addWitness", "remove"] as const;
    for (const type of types) {
      assertEquals(verdict([{ type, id: 9 }]), "removedMember");
    }
    assertEquals(
      verdict([{ type: "update", id: 9, address: "x:1" }]),
      "removedMember",
    );
  });

  it("refuses to remove an unknown member, or to change its address or data directory", () => {
    assertEquals(verdict([{ type: "remove", id: 7 }]), "unknownMember");
    assertEquals(
      verdict([{ type: "update", id: 7, address: "x:1" }]),
      "unknownMember",
    );
    assertEquals(
      verdict([{ type: "register", id: 7, storageId: "cc" }]),
      "unknownMember",
    );
  });

  it("refuses a change that expects another version of the configuration (H90)", () => {
    const steps: ConfChangeStep[] = [{ type: "remove", id: 3 }];
    assertEquals(verdict(steps, { expect: 4 }), "conflict");
    assertEquals(verdict(steps, { expect: 5 }), null);
  });

  it("refuses any change during a joint configuration, except leaving it", () => {
    const joint: ConfState = { ...CONF, votersOutgoing: [1, 2, 3] };
    const step: ConfChangeStep = { type: "addLearner", id: 5 };
    assertEquals(verdict([step], { conf: joint }), "changePending");
    assertEquals(verdict([], { conf: joint, live: [1] }), null);
    assertEquals(verdict([]), "invalidChange");
  });

  it("refuses invalid ids, addresses and data directories (H15)", () => {
    for (const id of [0, -1, 1.5, 2 ** 53]) {
      assertEquals(verdict([{ type: "addLearner", id }]), "invalidChange");
    }
    const bad: readonly ConfChangeStep[] = [
      { type: "update", id: 4 },
      { type: "update", id: 4, address: "" },
      { type: "update", id: 4, address: "x".repeat(600) },
      { type: "register", id: 4 },
      { type: "addLearner", id: 5, storageId: "cc" },
    ];
    for (const step of bad) assertEquals(verdict([step]), "invalidChange");
  });

  it("refuses changes that leave no voters or too many members (H84)", () => {
    const all: ConfChangeStep[] = [1, 2, 3].map((id) => ({
      type: "remove",
      id,
    }));
    assertEquals(verdict(all, { force: true }), "invalidChange");
    const many: ConfChangeStep[] = Array.from(
      { length: MAX_MEMBERS },
      (_, i) => ({ type: "addLearner", id: 100 + i }),
    );
    assertEquals(verdict(many), "invalidChange");
    assertEquals(
      verdict([{ type: "addVoter", id: 4 }, { type: "remove", id: 2 }], {
        transition: "simple",
        force: true,
      }),
      "invalidChange",
    );
  });

  it("accepts a member again after one has left a full group", () => {
    const learners = Array.from({ length: MAX_MEMBERS - 4 }, (_, i) => 100 + i);
    const full = { ...CONF, learners: [4, ...learners] };
    const add: ConfChangeStep[] = [{ type: "addLearner", id: 5 }];
    assertEquals(verdict(add, { conf: full }), "invalidChange");
    assertEquals(verdict([{ type: "remove", id: 100 }], { conf: full }), null);
    const conf = {
      ...CONF,
      learners: [4, ...learners.slice(1)],
      removed: [9, 100],
    };
    assertEquals(verdict(add, { conf }), null);
  });

  it("refuses strings that would not decode once they are in the log", () => {
    for (const text of NOT_UTF8) {
      const steps: readonly ConfChangeStep[] = [
        { type: "update", id: 2, address: text },
        { type: "register", id: 1, storageId: text },
      ];
      for (const step of steps) assertEquals(verdict([step]), "invalidChange");
    }
  });

  it("refuses a change that has no effect", () => {
    const idle: readonly ConfChangeStep[] = [
      { type: "addVoter", id: 2 },
      { type: "addLearner", id: 4 },
      { type: "update", id: 4, address: "d:1" },
      { type: "register", id: 2, storageId: "aa" },
    ];
    for (const step of idle) {
      assertEquals(verdict([step]), "invalidChange");
      assertEquals(
        verdict([step], { transition: "explicit" }),
        "invalidChange",
      );
    }
  });

  it("refuses two steps for one member, and addStaging for a voter", () => {
    assertEquals(
      verdict([{ type: "remove", id: 3 }, { type: "addVoter", id: 3 }]),
      "invalidChange",
    );
    assertEquals(verdict([{ type: "addStaging", id: 3 }]), "invalidChange");
  });

  it("refuses to give two members the same address (H88)", () => {
    assertEquals(
      verdict([{ type: "addLearner", id: 5, address: "a:1" }]),
      "invalidChange",
    );
    assertEquals(
      verdict([{ type: "update", id: 2, address: "d:1" }]),
      "invalidChange",
    );
    // Two members may exchange their addresses in one change.
    assertEquals(
      verdict([
        { type: "update", id: 1, address: "d:1" },
        { type: "update", id: 4, address: "a:1" },
      ]),
      null,
    );
  });

  it("refuses role changes between witness and data member, and witnesses that could form a quorum (H89)", () => {
    const conf = WITH_WITNESS;
    const bad: readonly ConfChangeStep[] = [
      { type: "addVoter", id: 3 },
      { type: "addLearner", id: 3 },
      { type: "addWitness", id: 2 },
    ];
    for (const step of bad) {
      assertEquals(verdict([step], { conf, force: true }), "invalidChange");
    }
    const crowd = { ...conf, voters: [1, 2, 3, 4], witnesses: [3, 4] };
    assertEquals(
      verdict([{ type: "remove", id: 2 }], { conf: crowd, force: true }),
      "invalidChange",
    );
    assertEquals(verdict([{ type: "addVoter", id: 4 }], { conf }), null);
  });

  it("refuses to change voters if no quorum of the new configuration is alive", () => {
    const remove: ConfChangeStep[] = [{ type: "remove", id: 2 }];
    assertEquals(verdict(remove, { live: [1, 2] }), "quorumAtRisk");
    assertEquals(verdict(remove, { live: [1, 2], force: true }), null);
    assertEquals(verdict(remove, { live: [1, 3] }), null);
    // A new member that has not caught up does not count as alive (H81).
    const lone: ConfState = { ...EMPTY_CONF, voters: [1] };
    const add: ConfChangeStep[] = [{ type: "addVoter", id: 2 }];
    assertEquals(verdict(add, { conf: lone, live: [1] }), "quorumAtRisk");
    assertEquals(verdict(add, { conf: lone, live: [1, 2] }), null);
    // A new learner does not affect the quorum.
    const learn: ConfChangeStep[] = [{ type: "addLearner", id: 5 }];
    assertEquals(verdict(learn, { live: [1] }), null);
  });

  it("does not count a voter with a new address as alive, because the address may be wrong (H88)", () => {
    const conf: ConfState = {
      ...EMPTY_CONF,
      voters: [1, 2, 3],
      addresses: [1, 2, 3].map((id) => ({ id, address: `${id}:1` })),
    };
    const move = (id: MemberId): ConfChangeStep => ({
      type: "update",
      id,
      address: `new-${id}:1`,
    });
    assertEquals(verdict([move(2)], { conf }), null);
    assertEquals(verdict([move(2)], { conf, live: [1, 3] }), null);
    assertEquals(verdict([move(3)], { conf, live: [1, 3] }), "quorumAtRisk");
    const two = [move(2), move(3)];
    assertEquals(verdict(two, { conf }), "quorumAtRisk");
    assertEquals(verdict(two, { conf, force: true }), null);
    // In a group of two voters, a voter with a new address counts as alive.
    // Every quorum includes both voters, so otherwise no address could ever
    // change.
    const pair = { ...conf, voters: [1, 2], learners: [3] };
    assertEquals(verdict([move(2)], { conf: pair }), null);
  });

  it("needs a live quorum in both halves of a joint configuration", () => {
    const five: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3, 4, 5] };
    const steps: ConfChangeStep[] = [
      { type: "remove", id: 3 },
      { type: "remove", id: 4 },
      { type: "remove", id: 5 },
    ];
    assertEquals(verdict(steps, { conf: five, live: [1, 2] }), "quorumAtRisk");
    assertEquals(verdict(steps, { conf: five, live: [1, 2, 3] }), null);
  });
});
