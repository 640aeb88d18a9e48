import { describe, it } from "node:test";
import { assert, assertEquals, assertInstanceOf } from "@std/assert";
import {
  withoutRequestHeader,
  withRequestHeader,
} from "../../../../src/codec/request_header.ts";
import type {
  ForwardResponse,
  ProposeOutcome,
} from "../../../../src/core/ready.ts";
import type { Entry, MemberId, Role } from "../../../../src/core/types.ts";
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { Committed } from "../../../../src/host/options.ts";
import type { ProposalWait } from "../../../../src/host/writes/proposal.ts";
import { Proposals } from "../../../../src/host/writes/proposals.ts";
import type { ApplyOutcome } from "../../../../src/rsm/machine_runner.ts";
import {
  microtasks,
  type PromiseState,
  watch,
} from "../../../support/host/world.ts";
import type { RawNode } from "../../../../src/core/raw_node.ts";
import { memberContext } from "../../../support/host/member_context.ts";
import { drawFrom } from "../../../support/random.ts";

const BYTES = new Uint8Array(10);

/** A core with scripted outcomes. */
class FakeCore implements Partial<RawNode> {
  readonly id = 1;
  role: Role = "leader";
  leader: MemberId | null = 1;
  term = 1;
  readonly appliedIndex = 0;
  readonly commitIndex = 0;
  readonly stableIndex = 0;
  next: ProposeOutcome = { type: "appended", term: 1, index: 1 };
  readonly calls: number[] = [];
  lastRequestId = 0;
  /** Sizes of the commands in the last call. */
  lastSizes: readonly number[] = [];
  answers: ForwardResponse[] = [];

  propose(commands: readonly Uint8Array[], requestId = 0): ProposeOutcome {
    this.calls.push(commands.length);
    this.lastRequestId = requestId;
    this.lastSizes = commands.map((data) => withoutRequestHeader(data).length);
    return this.next;
  }

  takeForwardResponses(): ForwardResponse[] {
    return this.answers.splice(0);
  }

  lead(term: number, index: number): void {
    this.role = "leader";
    this.term = term;
    this.next = { type: "appended", term, index };
  }

  follow(term: number): void {
    this.role = "follower";
    this.leader = 2;
    this.term = term;
    this.next = { type: "forwarded", to: 2 };
  }

  wake(): void {}
}

function registry(core: FakeCore): Proposals<string> {
  let write = 0;
  return new Proposals(memberContext({
    core,
    pipeline: {
      maxCommands: Infinity,
      get writeCount() {
        return ++write;
      },
    },
    settings: { maxPendingCount: 10_000, maxPendingBytes: 1 << 30 },
    coreSettings: { maxEntryBytes: 1 << 20 },
  }));
}

function add(
  proposals: Proposals<string>,
  data: Uint8Array = BYTES,
  options: Partial<ProposalWait> = {},
): () => PromiseState<Committed<string>> {
  const wait = { deadline: 1_000, forward: true, signal: undefined };
  return watch(proposals.add(data, { ...wait, ...options }));
}

function entry(term: number, index: number): Entry {
  return { type: "command", term, index, data: BYTES };
}

/** Returns the first entry of a forwarded request. */
function requestEntry(
  term: number,
  index: number,
  requestId: number,
  member = 1,
): Entry {
  const data = withRequestHeader(BYTES, { member, requestId });
  return { type: "command", term, index, data };
}

function result(text: string): ApplyOutcome<string> {
  return { type: "result", result: text };
}

function rejection(
  state: PromiseState<unknown>,
): readonly [string, string | undefined] {
  assert(state.type === "rejected");
  assertInstanceOf(state.error, RaftError);
  return [state.error.code, state.error.outcome];
}

describe("Proposals.applied()", () => {
  it("settles proposals by index and term, not by index alone (H105)", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.lead(1, 5);
    const old = add(proposals);
    proposals.flush();
    core.lead(3, 5);
    const current = add(proposals);
    proposals.flush();
    core.lead(7, 5);
    const future = add(proposals);
    proposals.flush();
    proposals.applied([entry(3, 5)], [result("mine")]);
    await microtasks();
    assertEquals(current(), {
      type: "resolved",
      value: { result: "mine", index: 5, term: 3 },
    });
    // Each proposal was appended at index 5, in a different term. The committed
    // entry has term 3, so the proposals of terms 1 and 7 are not in the log.
    assertEquals([old().type, future().type], ["pending", "pending"]);
    core.lead(8, 6);
    proposals.flush();
    assertEquals(core.calls.at(-1), 2, "both are proposed again");
    proposals.applied([entry(8, 6), entry(8, 7)], [result("a"), result("b")]);
    await microtasks();
    assertEquals([old().type, future().type], ["resolved", "resolved"]);
    assertEquals(proposals.pendingCount, 0);
  });

  it("proposes unapplied commands again when an entry of a later term is applied", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.lead(1, 5);
    const far = [add(proposals), add(proposals), add(proposals)];
    proposals.flush();
    proposals.applied(
      [{ type: "noop", term: 2, index: 5 }],
      [{
        type: "none",
      }],
    );
    await microtasks();
    assertEquals(far.map((state) => state().type), [
      "pending",
      "pending",
      "pending",
    ]);
    core.lead(2, 6);
    proposals.flush();
    assertEquals(core.calls, [3, 3]);
  });

  it("does not settle waiting proposals of the current term", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.lead(2, 6);
    const waiting = add(proposals);
    proposals.flush();
    proposals.applied(
      [{ type: "noop", term: 2, index: 5 }],
      [{
        type: "none",
      }],
    );
    await microtasks();
    assertEquals(waiting().type, "pending");
    proposals.applied([entry(2, 6)], [result("yes")]);
    await microtasks();
    assertEquals(waiting().type, "resolved");
  });

  it("rejects with the reason for which a session command was refused", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    const state = add(proposals);
    proposals.flush();
    const error = new RaftError("sessionExpired", "Too old", {
      outcome: "notAppended",
    });
    proposals.applied([entry(1, 1)], [{ type: "refused", error }]);
    await microtasks();
    assertEquals(rejection(state()), ["sessionExpired", "notAppended"]);
  });
});

describe("a forwarded request", () => {
  function forward(): {
    readonly proposals: Proposals<string>;
    readonly core: FakeCore;
    readonly states: (() => PromiseState<Committed<string>>)[];
  } {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    const states = [add(proposals), add(proposals)];
    proposals.flush();
    return { proposals, core, states };
  }

  function answer(
    core: FakeCore,
    proposals: Proposals<string>,
    outcome: ForwardResponse["outcome"],
  ): void {
    core.answers.push({ requestId: core.lastRequestId, outcome });
    for (const response of core.takeForwardResponses()) {
      proposals.responded(response);
    }
  }

  const RESOLVED = [
    { type: "resolved", value: { result: "a", index: 2, term: 1 } },
    { type: "resolved", value: { result: "b", index: 3, term: 1 } },
  ] as const;

  it("gets its results from the log if the response is lost", async () => {
    const { proposals, core, states } = forward();
    const first = requestEntry(1, 2, core.lastRequestId);
    proposals.applied([entry(1, 1), first], [result("other"), result("a")]);
    proposals.applied(
      [entry(1, 3), entry(2, 4)],
      [result("b"), result("next")],
    );
    await microtasks();
    assertEquals(states.map((state) => state()), [...RESOLVED]);
    assertEquals([proposals.forwardedCount, proposals.canFlush], [0, false]);
  });

  it("ignores the same request id of another member, and of an earlier run (H96, H105)", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(2);
    const state = add(proposals);
    proposals.flush();
    const id = core.lastRequestId;
    const others = [requestEntry(1, 1, id), requestEntry(2, 2, id, 3)];
    proposals.applied(others, [result("old"), result("theirs")]);
    await microtasks();
    assertEquals([state().type, proposals.canFlush], ["pending", false]);
  });

  it("is resent in order if the log reaches a later term without it", () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    for (const size of [1, 2]) {
      add(proposals, new Uint8Array(size));
      proposals.flush();
    }
    proposals.applied([entry(1, 1)], [result("other")]);
    assertEquals(proposals.canFlush, false);
    add(proposals, new Uint8Array(3));
    core.follow(2);
    proposals.applied([entry(2, 2)], [result("next")]);
    proposals.flush();
    assertEquals(core.lastSizes, [1, 2, 3]);
  });

  it("resends only the overwritten commands if the next leader kept the first one", async () => {
    const { proposals, core, states } = forward();
    const first = requestEntry(1, 2, core.lastRequestId);
    proposals.applied([first, entry(2, 3)], [result("a"), result("next")]);
    proposals.flush();
    await microtasks();
    assertEquals(states.map((state) => state()), [RESOLVED[0], {
      type: "pending",
    }]);
    assertEquals(core.calls, [2, 1]);
  });

  it("waits for the next term if its reported index holds a different entry", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(2);
    const state = add(proposals);
    proposals.flush();
    proposals.applied([entry(1, 1)], [result("other")]);
    answer(core, proposals, { type: "appended", term: 2, index: 1 });
    proposals.applied([entry(3, 2)], [result("next")]);
    proposals.flush();
    await microtasks();
    assertEquals([state().type, core.calls], ["pending", [1, 1]]);
  });

  const skips: Readonly<
    Record<string, (proposals: Proposals<string>) => void>
  > = {
    "a snapshot": (proposals) => proposals.installed({ term: 1, index: 5 }),
    "a witness": (proposals) =>
      proposals.applied(
        [{ type: "omitted", term: 1, index: 5 }],
        [{
          type: "none",
        }],
      ),
  };
  for (const [what, skip] of Object.entries(skips)) {
    it(`has an unknown outcome if its entry may have been skipped: ${what} (H71, H102)`, async () => {
      const { proposals, core, states } = forward();
      skip(proposals);
      proposals.applied([entry(2, 6)], [result("next")]);
      proposals.flush();
      proposals.expire(0);
      proposals.expire(500);
      await microtasks();
      for (const state of states) {
        assertEquals(rejection(state()), ["leadershipLost", "unknown"]);
      }
      assertEquals(core.calls, [2], "no command is sent again");
    });
  }

  it("still gets its results if it was appended after an installed snapshot", async () => {
    const { proposals, core, states } = forward();
    proposals.installed({ term: 1, index: 2 });
    answer(core, proposals, { type: "appended", term: 1, index: 2 });
    proposals.applied([entry(1, 3)], [result("b")]);
    await microtasks();
    const [covered, later] = states.map((state) => state());
    assert(covered !== undefined);
    assertEquals(rejection(covered), ["timeout", "unknown"]);
    assertEquals(later, RESOLVED[1]);
  });

  it("is not affected by a snapshot of an earlier term", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(2);
    const state = add(proposals);
    proposals.flush();
    proposals.installed({ term: 1, index: 5 });
    for (const now of [0, 900]) proposals.expire(now);
    await microtasks();
    assertEquals(state().type, "pending");
  });

  it("rejects with leadershipLost half a second after the connection to the leader was lost", async () => {
    const { states, proposals } = forward();
    proposals.peerLost(2, 0, false);
    proposals.expire(499);
    await microtasks();
    assertEquals(states.map((state) => state().type), ["pending", "pending"]);
    proposals.expire(500);
    await microtasks();
    for (const state of states) {
      assertEquals(rejection(state()), ["leadershipLost", "unknown"]);
    }
  });

  it("rejects with leadershipLost as soon as the leader's process has ended", async () => {
    const { proposals, core, states } = forward();
    proposals.peerLost(3, 0, true);
    await microtasks();
    assertEquals(states.map((state) => state().type), ["pending", "pending"]);
    proposals.peerLost(2, 0, true);
    answer(core, proposals, { type: "appended", term: 1, index: 1 });
    await microtasks();
    for (const state of states) {
      assertEquals(rejection(state()), ["leadershipLost", "unknown"]);
    }
    proposals.flush();
    assertEquals(core.calls, [2], "no command is sent again");
  });

  it("retries proposals in order after a temporary refusal, but only after a tick", async () => {
    const { proposals, core } = forward();
    answer(core, proposals, { type: "dropped", reason: "noLeader" });
    assertEquals(proposals.canFlush, false);
    proposals.flush();
    assertEquals(core.calls, [2]);
    proposals.unblock();
    add(proposals);
    proposals.flush();
    assertEquals(core.calls, [2, 3]);
    await microtasks();
    assertEquals(proposals.pendingCount, 3);
  });

  for (
    const [reason, code] of [
      ["uncommittedLimit", "overloaded"],
      ["notMember", "notMember"],
      ["forwardingDisabled", "notLeader"],
    ] as const
  ) {
    it(`rejects proposals after a permanent refusal: ${reason}`, async () => {
      const { proposals, core, states } = forward();
      answer(core, proposals, { type: "dropped", reason });
      await microtasks();
      for (const state of states) {
        assertEquals(rejection(state()), [code, "notAppended"]);
      }
    });
  }

  it("is split into single commands if one is too large for the leader", async () => {
    const { proposals, core, states } = forward();
    answer(core, proposals, { type: "dropped", reason: "tooLarge" });
    assertEquals(core.calls, [2, 1, 1]);
    answer(core, proposals, { type: "dropped", reason: "tooLarge" });
    core.lastRequestId--;
    answer(core, proposals, { type: "appended", term: 1, index: 1 });
    proposals.applied([entry(1, 1)], [result("a")]);
    await microtasks();
    const [first, second] = states.map((state) => state());
    assertEquals(first?.type, "resolved");
    assert(second !== undefined);
    assertEquals(rejection(second), ["tooLarge", "notAppended"]);
  });

  it("resends the last unsettled command of an oversized message", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    const controller = new AbortController();
    add(proposals, BYTES, { signal: controller.signal });
    const small = add(proposals);
    proposals.flush();
    controller.abort();
    answer(core, proposals, { type: "dropped", reason: "tooLarge" });
    assertEquals(core.calls, [2, 1]);
    answer(core, proposals, { type: "appended", term: 1, index: 1 });
    proposals.applied([entry(1, 1)], [result("a")]);
    await microtasks();
    assertEquals(small().type, "resolved");
  });

  it("keeps the order of commands that were split up and refused one by one", () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    for (const size of [1, 2]) add(proposals, new Uint8Array(size));
    proposals.flush();
    answer(core, proposals, { type: "dropped", reason: "tooLarge" });
    const last = core.lastRequestId;
    for (const requestId of [last - 1, last]) {
      const outcome = { type: "dropped", reason: "noLeader" } as const;
      proposals.responded({ requestId, outcome });
    }
    proposals.unblock();
    proposals.flush();
    assertEquals(core.lastSizes, [1, 2]);
  });

  it("ignores unknown request ids and duplicate responses", async () => {
    const { proposals, core, states } = forward();
    core.answers.push({
      requestId: 7,
      outcome: { type: "dropped", reason: "tooLarge" },
    });
    const appended = { type: "appended", term: 1, index: 1 } as const;
    answer(core, proposals, appended);
    answer(core, proposals, { type: "dropped", reason: "tooLarge" });
    proposals.applied([entry(1, 1), entry(1, 2)], [result("a"), result("b")]);
    await microtasks();
    assertEquals(states.map((state) => state().type), ["resolved", "resolved"]);
  });
});

describe("Proposals.flush()", () => {
  it("passes at most 1 024 commands or 1 MiB per call, but at least one command", () => {
    const core = new FakeCore();
    const proposals = registry(core);
    for (let count = 0; count < 1_500; count++) add(proposals);
    proposals.flush();
    assertEquals(core.calls.splice(0), [1_024, 476]);
    for (let count = 0; count < 3; count++) {
      add(proposals, new Uint8Array(700_000));
    }
    proposals.flush();
    assertEquals(core.calls, [1, 1, 1]);
  });

  it("keeps the remaining commands in order if the core refuses a chunk", () => {
    const core = new FakeCore();
    const proposals = registry(core);
    for (let count = 0; count < 3_000; count++) add(proposals);
    core.next = { type: "dropped", reason: "transferring" };
    proposals.flush();
    assertEquals(core.calls.splice(0), [1_024]);
    assertEquals(proposals.pendingCount, 3_000);
    core.lead(1, 1);
    proposals.unblock();
    proposals.flush();
    assertEquals(core.calls, [1_024, 1_024, 952]);
  });
});

describe("Proposals.expire()", () => {
  it("distinguishes queued proposals from sent ones", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    const appended = add(proposals);
    proposals.flush();
    core.follow(1);
    const forwarded = add(proposals);
    proposals.flush();
    core.next = { type: "dropped", reason: "noLeader" };
    const queued = add(proposals);
    proposals.flush();
    core.leader = null;
    proposals.expire(999);
    await microtasks();
    assertEquals(proposals.pendingCount, 3);
    proposals.expire(1_000);
    await microtasks();
    assertEquals(rejection(appended()), ["timeout", "unknown"]);
    assertEquals(rejection(forwarded()), ["timeout", "unknown"]);
    assertEquals(rejection(queued()), ["noLeader", "notAppended"]);
    assertEquals(proposals.pendingCount, 0);
  });
});

describe("a proposal whose caller has given up", () => {
  const countOf = ({ room }: Proposals<string>) => room.shedder.countForHost();

  for (const isForwarded of [false, true]) {
    it(`counts as load from when it is ${isForwarded ? "forwarded" : "appended"} until it is applied`, () => {
      const core = new FakeCore();
      const proposals = registry(core);
      if (isForwarded) core.follow(1);
      const giveUp = new AbortController();
      add(proposals, BYTES, { signal: giveUp.signal });
      add(proposals);
      proposals.flush();
      // This one is never sent.
      add(proposals);
      giveUp.abort();
      proposals.expire(1_000);
      assertEquals([proposals.pendingCount, countOf(proposals)], [0, 2]);
      proposals.applied(
        [requestEntry(1, 1, core.lastRequestId)],
        [result("a")],
      );
      proposals.expire(1_001);
      assertEquals(countOf(proposals), 1);
      proposals.applied([entry(1, 2)], [result("b")]);
      assertEquals([countOf(proposals), proposals.isEmpty], [0, true]);
    });
  }

  it("stops counting, whatever becomes of its entry", () => {
    for (let seed = 1; seed <= 300; seed++) {
      const draw = drawFrom(seed);
      const core = new FakeCore();
      const proposals = registry(core);
      const controllers: AbortController[] = [];
      let [applied, last, now] = [0, 0, 0];
      const apply = () => {
        last = Math.max(last, ++applied);
        proposals.applied([entry(core.term, applied)], [result("a")]);
      };
      const locate = () => {
        const index = last + 1;
        last += 40;
        return { type: "appended", term: core.term, index } as const;
      };
      const respond = (outcome: ForwardResponse["outcome"]) =>
        proposals.responded({
          requestId: core.lastRequestId - draw(2),
          outcome,
        });
      const steps = [
        () => {
          controllers.push(new AbortController());
          const { signal } = controllers.at(-1) ?? {};
          const isRetryable = draw(2) === 0;
          add(proposals, BYTES, { deadline: now + 3_000, isRetryable, signal });
        },
        () => {
          if (core.role === "leader") core.next = locate();
          proposals.unblock();
          proposals.flush();
        },
        () => controllers[draw(controllers.length)]?.abort(),
        () => proposals.expire(now += draw(2_500)),
        () => respond(locate()),
        () => respond({ type: "dropped", reason: "noLeader" }),
        () => proposals.peerLost(2, now, draw(2) === 0),
        () => {
          applied += draw(last - applied + 1);
          proposals.installed({ index: applied, term: core.term });
        },
        () => {
          // The next leader may reuse the indexes that were not applied.
          last = applied;
          if (draw(2) === 0) core.follow(core.term + 1);
          else core.lead(core.term + 1, last + 1);
        },
        apply,
      ];
      for (let step = 0; step < 80; step++) {
        steps[draw(draw(2) === 0 ? 3 : steps.length)]?.();
        assert(countOf(proposals) >= proposals.pendingCount, `seed ${seed}`);
      }
      do apply(); while (applied < last);
      proposals.expire(now + 3_000);
      proposals.expire(now + 14_000);
      proposals.unblock();
      proposals.flush();
      const end = [countOf(proposals), proposals.isEmpty];
      assertEquals(end, [0, true], `seed ${seed}`);
    }
  });
});

describe("Proposals.stop()", () => {
  it("settles all proposals, and ignores later responses (H124)", async () => {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    const state = add(proposals);
    proposals.flush();
    proposals.stop();
    core.answers.push({
      requestId: core.lastRequestId,
      outcome: { type: "appended", term: 1, index: 1 },
    });
    for (const response of core.takeForwardResponses()) {
      proposals.responded(response);
    }
    proposals.applied([entry(1, 1)], [result("late")]);
    await microtasks();
    assertEquals(rejection(state()), ["stopped", "unknown"]);
    assertEquals(proposals.pendingCount, 0);
  });
});

describe("a retryable proposal", () => {
  function forward(): {
    readonly core: FakeCore;
    readonly proposals: Proposals<string>;
    readonly state: () => PromiseState<Committed<string>>;
  } {
    const core = new FakeCore();
    const proposals = registry(core);
    core.follow(1);
    const options = { deadline: 60_000, isRetryable: true };
    const state = add(proposals, BYTES, options);
    proposals.flush();
    proposals.expire(0);
    return { core, proposals, state };
  }

  it("is resent with exponential backoff if the leader does not respond", () => {
    const { core, proposals } = forward();
    const sentAt: number[] = [];
    for (let now = 0; now < 60_000; now += 500) {
      const before = core.calls.length;
      proposals.expire(now);
      proposals.flush();
      if (core.calls.length > before) sentAt.push(now);
    }
    assertEquals(sentAt, [2_000, 4_000, 8_000, 16_000, 32_000]);
  });

  it("is resent as soon as the leader's process has ended", () => {
    const { core, proposals } = forward();
    proposals.peerLost(2, 0, true);
    proposals.flush();
    assertEquals(core.calls, [1, 1]);
  });

  it("accepts a late response to its first copy, and ignores the other responses", async () => {
    const { core, proposals, state } = forward();
    const first = core.lastRequestId;
    proposals.expire(2_000);
    proposals.flush();
    for (
      const [requestId, index] of [[first, 4], [core.lastRequestId, 7]] as const
    ) {
      const outcome = { type: "appended", term: 1, index } as const;
      proposals.responded({ requestId, outcome });
    }
    proposals.applied([entry(1, 4)], [result("a")]);
    await microtasks();
    assertEquals(state(), {
      type: "resolved",
      value: { result: "a", index: 4, term: 1 },
    });
  });

  it("has an unknown outcome if an earlier attempt may have been appended (H104)", async () => {
    const refused = forward();
    const expired = forward();
    for (const { core, proposals } of [refused, expired]) {
      proposals.expire(2_000);
      core.next = { type: "dropped", reason: "notMember" };
      if (expired.core === core) {
        core.next = { type: "dropped", reason: "noLeader" };
      }
      proposals.flush();
      proposals.expire(60_000);
    }
    await microtasks();
    assertEquals(rejection(refused.state()), ["notMember", "unknown"]);
    assertEquals(rejection(expired.state()), ["timeout", "unknown"]);
  });
});
