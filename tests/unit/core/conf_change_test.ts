import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import { checkConf } from "../../../src/core/check_conf.ts";
import { applyChange, tryChange } from "../../../src/core/conf_change.ts";
import {
  type ConfChange,
  type ConfChangeStep,
  type ConfState,
  EMPTY_CONF,
} from "../../../src/core/mod.ts";

const THREE: ConfState = { ...EMPTY_CONF, voters: [1, 2, 3] };
const LEAVE: ConfChange = { transition: "auto", steps: [] };

/** Returns the configuration after several changes. */
function after(
  conf: ConfState,
  ...changes: readonly (readonly ConfChangeStep[])[]
): ConfState {
  let result = conf;
  for (const steps of changes) {
    result = applyChange(result, { transition: "auto", steps });
    checkConf(result);
  }
  return result;
}

describe("applyChange()", () => {
  it("increments the version even if it refuses to remove the last voter (H84, H90)", () => {
    const fits = after(THREE, [{ type: "addLearner", id: 4 }]);
    assertEquals(fits.version, 1);
    // A group without voters could not change its configuration any more.
    const lone = { ...EMPTY_CONF, voters: [1] };
    const none = after(lone, [{ type: "remove", id: 1 }]);
    assertEquals(none, { ...lone, version: 1 });
  });

  it("changes only the version if the current configuration does not allow the change (H84)", () => {
    assertEquals(applyChange(THREE, LEAVE), { ...THREE, version: 1 });
    const joint = applyChange(THREE, {
      transition: "explicit",
      steps: [{ type: "remove", id: 3 }],
    });
    assertEquals(
      applyChange(joint, {
        transition: "simple",
        steps: [{ type: "addLearner", id: 9 }],
      }),
      { ...joint, version: 2 },
    );
    const two: ConfChange = {
      transition: "simple",
      steps: [{ type: "addVoter", id: 4 }, { type: "addVoter", id: 5 }],
    };
    assertEquals(applyChange(THREE, two), { ...THREE, version: 1 });
  });

  it("ends staging when the member is promoted or removed", () => {
    const staged = after(
      THREE,
      [{ type: "addStaging", id: 4 }],
      [{
        type: "addStaging",
        id: 5,
      }],
    );
    assertEquals([staged.learners, staged.staging], [[4, 5], [4, 5]]);
    const promoted = after(staged, [{ type: "addVoter", id: 4 }]);
    assertEquals([promoted.voters, promoted.staging], [[1, 2, 3, 4], [5]]);
    const removed = after(staged, [{ type: "remove", id: 4 }]);
    assertEquals([removed.learners, removed.staging], [[5], [5]]);
    const plain = after(staged, [{ type: "addLearner", id: 4 }]);
    assertEquals([plain.learners, plain.staging], [[4, 5], [5]]);
  });

  it("keeps the address and data directory of a removed member until the joint configuration is left", () => {
    const registered = after(
      THREE,
      [{ type: "update", id: 3, address: "c:1" }],
      [{ type: "register", id: 3, storageId: "aa" }],
    );
    assertEquals(registered.addresses, [{ id: 3, address: "c:1" }]);
    assertEquals(registered.storageIds, [{ id: 3, storageId: "aa" }]);
    const leaving = applyChange(registered, {
      transition: "implicit",
      steps: [{ type: "remove", id: 3 }],
    });
    // In the joint configuration, the removed member still votes and receives
    // the log, so it keeps its address and data directory (H79).
    assertEquals(leaving.addresses, registered.addresses);
    assertEquals(leaving.storageIds, registered.storageIds);
    assertEquals(leaving.removed, []);
    const gone = applyChange(leaving, LEAVE);
    checkConf(gone);
    assertEquals(
      [gone.addresses, gone.storageIds, gone.removed],
      [[], [], [3]],
    );
  });

  it("registers only one storage id for a member (H80)", () => {
    const registered = after(THREE, [{
      type: "register",
      id: 2,
      storageId: "aa",
    }]);
    const again = after(registered, [{
      type: "register",
      id: 2,
      storageId: "bb",
    }]);
    assertEquals(again, { ...registered, version: 2 });
    const other: ConfChange = {
      transition: "auto",
      steps: [{ type: "register", id: 2, storageId: "bb" }],
    };
    assertEquals(tryChange(registered, other), "otherStorage");
  });

  it("refuses witnesses that could form a quorum (§11.7.2)", () => {
    const one = after(THREE, [{ type: "addWitness", id: 4 }]);
    assertEquals(one.witnesses, [4]);
    const pair: ConfState = { ...EMPTY_CONF, voters: [1] };
    const refused: ConfChange = {
      transition: "auto",
      steps: [{ type: "addWitness", id: 2 }, { type: "addWitness", id: 3 }],
    };
    assertEquals(tryChange(pair, refused), "witness");
    // After the removal of members 1 and 2, three voters remain. The two
    // witnesses among them would be a quorum without any data.
    const five = {
      ...EMPTY_CONF,
      voters: [1, 2, 3, 4, 5],
      witnesses: [4, 5],
    };
    const shrink: ConfChange = {
      transition: "auto",
      steps: [{ type: "remove", id: 1 }, { type: "remove", id: 2 }],
    };
    assertEquals(tryChange(five, shrink), "witness");
  });

  it("refuses role changes between witness and data member (H89)", () => {
    const conf = after(THREE, [{ type: "addWitness", id: 4 }]);
    for (const type of ["addVoter", "addLearner", "addStaging"] as const) {
      for (const transition of ["auto", "implicit"] as const) {
        const change = { transition, steps: [{ type, id: 4 }] };
        assertEquals(tryChange(conf, change), "witness");
      }
    }
    const change: ConfChange = {
      transition: "auto",
      steps: [{ type: "addWitness", id: 3 }],
    };
    assertEquals(tryChange(conf, change), "witness");
  });
});
