import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import { RawNode } from "../../../../src/core/raw_node.ts";
import {
  type ConfState,
  EMPTY_CONF,
  type MemberId,
} from "../../../../src/core/types.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import { ConfChecks } from "../../../support/simulator/checks/conf_checks.ts";
import { CommittedLog } from "../../../../src/simulator/checks/logs.ts";
import type { MemberView } from "../../../../src/simulator/checks/member_view.ts";
import { Oracle } from "../../../../src/simulator/checks/oracle.ts";
import { RaftChecks } from "../../../support/simulator/checks/raft_checks.ts";
import {
  newCoreOptions,
  newView,
} from "../../../support/simulator/fixtures.ts";

/** A member with the configuration `conf` and an empty log. */
function memberBy(id: MemberId, conf: ConfState): MemberView {
  const core = new RawNode(newCoreOptions(id, conf));
  return { id, generation: 1, disk: newView(), core };
}

describe("ConfChecks", () => {
  const confs = {
    same: { ...EMPTY_CONF, voters: [1, 2, 3] },
    near: { ...EMPTY_CONF, voters: [1, 2, 3, 4], version: 1 },
    far: { ...EMPTY_CONF, voters: [3, 4, 5], version: 2 },
  };

  function switchedBeside(other: ConfState, log: "empty" | "newer"): void {
    const one = memberBy(1, confs.same);
    const two = memberBy(4, other);
    const members = [one, two, ...[2, 3, 5].map((id) => memberBy(id, other))];
    if (log === "newer") {
      for (const { id, disk } of members) {
        if (id !== 1) {
          disk.durable.append([{ type: "noop", index: 1, term: 9 }]);
        }
      }
    }
    const committed = new CommittedLog(confs.same);
    const checks = new ConfChecks(members, committed, new MarkCounter(), 10);
    if (one.core !== undefined) checks.switched(one, one.core);
  }

  it("accepts members whose quorums overlap", () => {
    switchedBeside(confs.near, "empty");
  });

  it("rejects two members that can both win an election because their quorums do not overlap (H76)", () => {
    const error = assertThrows(
      () => switchedBeside(confs.far, "empty"),
      Violation,
    );
    assertEquals(error.check, "configurationSafety");
  });

  it("accepts disjoint quorums if only one of the two members can win an election (H77)", () => {
    switchedBeside(confs.far, "newer");
  });
});

describe("RaftChecks.checkSnapshot()", () => {
  it("rejects a snapshot whose configuration, term or index differs from the committed log", () => {
    const conf = { ...EMPTY_CONF, voters: [1, 2, 3] };
    const raft = new RaftChecks({
      members: [],
      oracle: new Oracle(conf),
      marks: new MarkCounter(),
      handOverTicks: 1,
      mute: [],
    });
    raft.checkSnapshot("The snapshot", { index: 0, term: 0, conf });
    const wrong = [
      { index: 0, term: 0, conf: { ...conf, voters: [1, 2] } },
      { index: 0, term: 1, conf },
      { index: 1, term: 1, conf },
    ];
    for (const snapshot of wrong) {
      const error = assertThrows(
        () => raft.checkSnapshot("The snapshot", snapshot),
        Violation,
      );
      assertEquals(error.check, "snapshotTruth");
    }
  });
});
