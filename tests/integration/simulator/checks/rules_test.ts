import { describe, it } from "node:test";
import { assertEquals, assertThrows } from "@std/assert";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { type ConfState, EMPTY_CONF } from "../../../../src/core/types.ts";
import {
  PromotionChecks,
} from "../../../support/simulator/checks/conf_checks.ts";
import { CommittedLog } from "../../../../src/simulator/checks/logs.ts";
import {
  LeaseChecks,
  QuorumContactChecks,
} from "../../../support/simulator/checks/member_checks.ts";
import {
  checkHeard,
  TransferChecks,
} from "../../../support/simulator/checks/message_checks.ts";
import { SimRandom } from "../../../../src/simulator/base/prng.ts";
import { Violation } from "../../../../src/simulator/base/violation.ts";
import { checkAcceptedChange } from "../../../support/simulator/attacks/accepted_change.ts";
import { drawStranded } from "../../../support/simulator/attacks/schedules.ts";
import { assertViolation } from "../../../support/simulator/fixtures.ts";

const CONF: ConfState = {
  ...EMPTY_CONF,
  version: 7,
  voters: [1, 2, 3],
  learners: [4],
  staging: [4],
  removed: [9],
};

/** A core with only the fields that the checkers read. */
function coreOf(parts: Partial<RawNode>): RawNode {
  const core = { id: 1, role: "leader", term: 5, conf: CONF, ...parts };
  return core as unknown as RawNode;
}

describe("LeaseChecks (H95)", () => {
  function checks(newestTerm: number, commitIndex: number): () => void {
    const core = coreOf({ commitIndex });
    const committed = new CommittedLog(CONF);
    const member = { id: 1, core, holdsLease: () => true };
    const leases = new LeaseChecks([member], { committed, newestTerm });
    return () => leases.stepped();
  }

  it("rejects a lease while a newer term has a leader", () => {
    checks(5, 0)();
    assertViolation(checks(6, 0), "term 6 already has a leader");
  });

  it("rejects a lease held by a leader that has missed a commit", () => {
    assertViolation(checks(5, -1), "knows commit index -1");
  });
});

describe("QuorumContactChecks (H10)", () => {
  const answer = {
    type: "heartbeatResponse",
    to: 1,
    term: 5,
    round: 0,
    sentAt: 0,
    leaseMs: 0,
  } as const;

  function lead(from: number, core: RawNode): void {
    const offices = new QuorumContactChecks(2);
    for (let tick = 0; tick < 100; tick++) {
      offices.heard({ ...answer, from });
      offices.ticked(core);
    }
  }

  it("accepts a leader that hears from a quorum, and does not count learners", () => {
    lead(2, coreOf({}));
    assertViolation(() => lead(4, coreOf({})), "has not heard from a quorum");
  });

  it("accepts a quiescent leader that hears from no member", () => {
    lead(4, coreOf({ quiesced: true }));
  });
});

describe("TransferChecks (§3.10)", () => {
  const order = { type: "timeoutNow", from: 1, term: 5 } as const;
  const request = {
    type: "requestVote",
    from: 2,
    to: 3,
    term: 6,
    lastLogIndex: 0,
    lastLogTerm: 0,
    transfer: true,
  } as const;

  it("requires that the leader of the previous term told the successor to campaign (H115)", () => {
    const checks = new TransferChecks(new CommittedLog(CONF));
    assertViolation(() => checks.asks(request), "told it to campaign");
    checks.asks({ ...request, transfer: false });
    checks.named({ ...order, to: 2 });
    checks.asks(request);
    assertThrows(() => checks.asks({ ...request, term: 7 }), Violation);
  });

  it("requires that a successor is a voter (H113)", () => {
    const checks = new TransferChecks(new CommittedLog(CONF));
    assertThrows(() => checks.named({ ...order, to: 4 }), Violation);
  });

  it("requires members to process a successor's vote request (H114)", () => {
    const deaf = coreOf({ id: 3, term: 5 });
    assertViolation(
      () => checkHeard(deaf, request),
      "ignores the vote request of 2",
    );
    checkHeard(coreOf({ id: 3, term: 6 }), request);
    checkHeard(deaf, { ...request, transfer: false });
  });
});

describe("Checks of accepted membership changes", () => {
  const taken = { leader: 1, conf: CONF, guard: {}, holders: [1, 2, 3] };
  const change = {
    transition: "auto",
    steps: [{ type: "addLearner", id: 5 }],
  } as const;

  it("reject a change that expects a different configuration version (H90)", () => {
    checkAcceptedChange({ ...taken, change, guard: { expect: 7 } });
    assertViolation(
      () => checkAcceptedChange({ ...taken, change, guard: { expect: 6 } }),
      "expects configuration 6",
    );
  });

  it("reject a change that adds a removed member again (H80)", () => {
    const steps = [{ type: "addVoter", id: 9 }] as const;
    assertViolation(
      () => checkAcceptedChange({ ...taken, change: { ...change, steps } }),
      "which was removed",
    );
  });

  it("reject a change after which at least half of the voters have empty logs, unless it is forced (H81)", () => {
    const conf = { ...CONF, voters: [1], learners: [], staging: [] };
    const steps = [{ type: "addVoter", id: 2 }] as const;
    const lonely = { ...taken, conf, change: { ...change, steps } };
    checkAcceptedChange({ ...lonely, holders: [1, 2] });
    checkAcceptedChange({ ...lonely, holders: [1], guard: { force: true } });
    assertThrows(
      () => checkAcceptedChange({ ...lonely, holders: [1] }),
      Violation,
    );
  });

  it("reject the promotion of a member that has not caught up (§4.2.1)", () => {
    const core = coreOf({ lastIndex: 8, isCaughtUp: () => false });
    const noop = { type: "noop", index: 8, term: 1 } as const;
    const promotion = { ...noop, type: "confChange", change } as const;
    const checks = new PromotionChecks();
    checks.ticked(core, 8);
    checks.readyTaken(core, { entries: [promotion] });
    checks.ticked(core, 7);
    checks.readyTaken(core, { entries: [noop] });
    checks.ticked(core, 7);
    assertViolation(
      () => checks.readyTaken(core, { entries: [promotion] }),
      "caught up",
    );
    const others = new PromotionChecks();
    others.ticked(coreOf({ lastIndex: 8, isCaughtUp: () => true }), 7);
    others.readyTaken(core, { entries: [promotion] });
  });
});

describe("drawStranded() (H94)", () => {
  it("separates the leader from the smallest possible majority of the voters", () => {
    const random = new SimRandom(1).fork("strand");
    for (let i = 0; i < 20; i++) {
      const conf = { ...CONF, voters: [1, 2, 3, 5, 6] };
      const outside = drawStranded(conf, 1, random);
      assertEquals(outside?.length, 3);
      assertEquals(outside?.some((id) => id === 1 || id === 4), false);
    }
  });

  it("returns undefined if every majority needs the leader", () => {
    const random = new SimRandom(1).fork("strand");
    const conf = { ...CONF, voters: [1, 2] };
    assertEquals(drawStranded(conf, 1, random), undefined);
  });
});
