import { describe, it } from "node:test";
import { assertExists } from "@std/assert";
import type { RequestVoteResponse } from "../../../../src/core/message.ts";
import { EMPTY_CONF } from "../../../../src/core/mod.ts";
import { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import {
  CommittedLog,
  LogMirror,
} from "../../../../src/simulator/checks/logs.ts";
import {
  DiskLoss,
  type LossKind,
} from "../../../../src/simulator/checks/member_view.ts";
import {
  checkCounted,
  MessageChecks,
} from "../../../support/simulator/checks/message_checks.ts";
import { Oracle } from "../../../../src/simulator/checks/oracle.ts";
import { RaftChecks } from "../../../support/simulator/checks/raft_checks.ts";
import { log } from "../../../support/core/cluster.ts";
import {
  assertViolation,
  newView,
  reachMarks,
} from "../../../support/simulator/fixtures.ts";
import { runBuiltin } from "../../../support/simulator/run_builtin.ts";

const CONF = { ...EMPTY_CONF, voters: [1, 2, 3] };

/**
 * Creates three members. Member 1 has all five entries, and member 2 has three.
 * Member 3 had `held` entries before it lost its disk. Returns a function that
 * passes a vote to `checkCounted`.
 */
function group(
  kind: LossKind = "emptied",
  held = 5,
): (vote: RequestVoteResponse) => void {
  const marks = new MarkCounter();
  const committed = new CommittedLog(CONF);
  const whole = new LogMirror();
  whole.append(log(1, 1, 1, 1, 1));
  committed.extend(whole, 5, 1);
  const members = [5, 3, held].map((length, i) => {
    const disk = newView(committed);
    disk.durable.append(log(1, 1, 1, 1, 1).slice(0, length));
    const owner = { id: i + 1, disk };
    return { ...owner, loss: new DiskLoss(owner, marks) };
  });
  const [, , third] = members;
  if (third === undefined) throw new Error("Cannot find member 3");
  third.loss.record(kind, 5);
  third.disk.copyFrom();
  return (vote) => checkCounted(members, committed, vote);
}

/** The vote of one member for another. */
function vote(from: number, to: number): RequestVoteResponse {
  return { type: "requestVoteResponse", from, to, term: 2, reject: false };
}

describe("Members with a lost disk (H80)", () => {
  it("must not vote for a candidate that is missing entries from the lost disk", () => {
    const check = group();
    check(vote(3, 1));
    check(vote(1, 2));
    assertViolation(() => check(vote(3, 2)), "missing some of the 5 committed");
  });

  it("may vote again after they have recovered the acknowledged entries", () => {
    group("older", 3)(vote(3, 2));
    for (const check of [group("older", 4), group("emptied", 3)]) {
      assertViolation(() => check(vote(3, 2)), "missing some of the");
    }
  });

  it("are the only members that may be told that their disk was replaced", () => {
    const marks = new MarkCounter();
    const members = [1, 2, 3].map((id) => {
      const disk = newView();
      const loss = new DiskLoss({ disk }, marks);
      return { id, disk, loss, generation: 1, core: undefined };
    });
    const [first, , third] = members;
    assertExists(first);
    third?.loss.record("emptied", 0);
    const checks = new MessageChecks(
      new RaftChecks({
        members,
        oracle: new Oracle(CONF),
        marks,
        handOverTicks: 1,
        mute: [],
      }),
      members,
    );
    const notice = {
      type: "removed",
      from: 1,
      term: 0,
      reason: "replacedDisk",
      version: 1,
    } as const;
    checks.check(first, { ...notice, to: 3 });
    assertViolation(
      () => checks.check(first, { ...notice, to: 2 }),
      "tells member 2 that the disk of 2 was replaced",
    );
    // After a disk loss, `otherMembers` is the correct reply to an outsider.
    const mismatch = { ...notice, reason: "otherMembers", to: 1_001 } as const;
    assertExists(third);
    checks.check(third, { ...mismatch, from: 3 });
    assertViolation(() => checks.check(first, mismatch), "1001");
    assertViolation(
      () => checks.check(third, { ...notice, from: 3, to: 1_001 }),
      "1001",
    );
  });
});

describe("A majority with empty disks (H80)", () => {
  const run = (seed: number) =>
    runBuiltin({
      seed,
      overrides: {
        members: 3,
        groups: 1,
        ticks: 400,
        faults: {
          kinds: ["unmountDisks", "extendMembers"],
          gapMs: 1_000,
          lastMs: 5_000,
        },
        protocol: { kinds: [] },
      },
    });

  it("never bootstraps the group again", async () => {
    await reachMarks(30, ["volumesUnmounted", "membersExtended"], run);
  });
});
