import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { refuseConflict } from "../../../src/core/log_conflict.ts";
import type { Message } from "../../../src/core/mod.ts";
import { readActions, writeActions } from "./actions.ts";
import { parseArguments } from "./arguments.ts";
import { type Bounds, createScenario, DEFAULT_BOUNDS } from "./bounds.ts";
import { memberKey } from "./canonical.ts";
import {
  hasNoEffect,
  type Hearing,
  maySettle,
  settled,
  simplifyMessage,
  toHearing,
} from "./deafness.ts";
import { BROKEN, FIRST_DELIVERY, type LocalStates } from "./local_states.ts";
import { PLANTED_BUGS } from "./planted.ts";
import { RankQueue } from "./queue.ts";
import { replay } from "./replay.ts";
import { explore } from "./search.ts";
import { messageKey } from "./stable.ts";
import { RowSet } from "./state_set.ts";

const NO_LIMITS = { maxStates: Infinity };

describe("an exhaustive search within small bounds", () => {
  for (
    const bounds of [
      { ...DEFAULT_BOUNDS, terms: 1, entries: 0, crashes: 1, stalls: 1 },
      {
        ...DEFAULT_BOUNDS,
        members: 2,
        terms: 1,
        crashes: 1,
        stalls: 1,
        change: "add" as const,
      },
      { ...DEFAULT_BOUNDS, members: 2, change: "remove" as const },
      { ...DEFAULT_BOUNDS, members: 2, preVote: true },
    ]
  ) {
    it(`finds no violation: ${JSON.stringify(bounds)}`, () => {
      const result = explore(createScenario(bounds), NO_LIMITS);
      assertEquals(result.violation?.message, undefined);
      assert(result.complete);
      assert(result.states > 100, `only ${result.states} states`);
    });
  }
});

describe("the search detects a deliberate bug, and replay() reproduces the violation (H140)", () => {
  for (const [name, bug] of Object.entries(PLANTED_BUGS)) {
    it(`${name}: ${bug.description}`, () => {
      const restore = bug.patch?.();
      try {
        const scenario = createScenario({ ...DEFAULT_BOUNDS, ...bug.bounds });
        const { violation } = explore(scenario, NO_LIMITS, bug.hooks);
        assert(violation !== undefined, "the search found no violation");
        const actions = readActions(writeActions(violation.actions));
        assertThrows(() => replay(scenario, actions, bug.hooks));
      } finally {
        restore?.();
      }
      // Without the bug, the search finds no violation.
      const scenario = createScenario({ ...DEFAULT_BOUNDS, ...bug.bounds });
      const { violation } = explore(scenario, NO_LIMITS);
      assertEquals(violation?.message, undefined);
    });
  }
});

/** Runs a search. Returns all states that the first two members reached. */
function allLocalStates(
  bounds: Partial<Bounds>,
): readonly [LocalStates, LocalStates] {
  let locals: readonly LocalStates[] = [];
  explore(createScenario({ ...DEFAULT_BOUNDS, ...bounds }), {
    maxStates: Infinity,
    onEnd: (all) => {
      locals = all;
    },
  });
  const [first, second] = locals;
  assert(first !== undefined && second !== undefined);
  return [first, second];
}

describe("assumptions of the search", () => {
  it("a message never changes a member if hasNoEffect() is true", () => {
    const [locals] = allLocalStates({ members: 2, crashes: 1, stalls: 1 });
    let deafCount = 0;
    for (let number = 0; number < locals.size; number++) {
      const state = locals.at(number);
      for (let i = 0; i < locals.messageCount; i++) {
        const input = locals.inputOf(FIRST_DELIVERY + i);
        if (input.type !== "deliver") continue;
        if (!hasNoEffect(state.hearing, input.message)) continue;
        deafCount++;
        const member = locals.rebuild(number);
        const before = memberKey(member);
        member.perform(input, "works");
        assertEquals(memberKey(member), before);
        assertEquals(member.takeSent(), []);
        for (const next of state.successors) {
          if (next < 0 || next === BROKEN) continue;
          assert(
            hasNoEffect(locals.at(next).hearing, input.message),
            `${JSON.stringify([state.hearing, input.message])} then ${
              JSON.stringify(locals.at(next).hearing)
            }`,
          );
        }
      }
      if (deafCount > 4_000) break;
    }
    assert(deafCount > 1_000, `only ${deafCount} messages without effect`);
  });

  it("a simplified message has the same effect as the original", () => {
    const [locals, others] = allLocalStates({ members: 2, crashes: 1 });
    const senders = new Map<number, Hearing>();
    for (let i = 0; i < others.size; i++) {
      const { hearing } = others.at(i);
      senders.set(hearing.id, hearing);
    }
    const after = (number: number, message: Message) => {
      const member = locals.rebuild(number);
      member.perform({ type: "deliver", message }, "works");
      return { key: memberKey(member), sent: member.takeSent() };
    };
    // A refused message is from another history, or so late that it is ignored.
    // The search covers that as a loss, so its simpler form only adds states.
    const isRefused = (number: number, message: Message) =>
      refuseConflict(locals.rebuild(number).raft, message);
    let cases = 0;
    for (let number = 0; number < locals.size; number += 3) {
      const { hearing } = locals.at(number);
      for (let i = 0; i < locals.messageCount; i++) {
        const input = locals.inputOf(FIRST_DELIVERY + i);
        if (input.type !== "deliver") continue;
        const { message } = input;
        const alike = simplifyMessage(hearing, message);
        if (messageKey(alike) !== messageKey(message)) {
          if (isRefused(number, message)) continue;
          cases++;
          assertEquals(after(number, alike), after(number, message));
        }
        if (!maySettle(hearing, message) || isRefused(number, message)) {
          continue;
        }
        for (const sender of [...senders.values()].slice(0, 20)) {
          const left = settled(hearing, sender, message, 2);
          if (left === message) continue;
          cases++;
          const { key } = after(number, message);
          assertEquals(
            left === undefined
              ? memberKey(locals.rebuild(number))
              : after(number, left).key,
            key,
            `${JSON.stringify([message, left, hearing, sender])}`,
          );
        }
      }
      if (cases > 3_000) break;
    }
    assert(cases > 1_000, `only ${cases} simplified messages`);
  });

  it("members with equal keys behave identically", () => {
    const [locals] = allLocalStates({ entries: 0, crashes: 1, terms: 2 });
    let otherWays = 0;
    for (let number = 0; number < locals.size && otherWays < 300; number++) {
      const { successors } = locals.at(number);
      for (const [step, next] of successors.entries()) {
        // Skip the step by which the search first reached `next`. `rebuild`
        // uses this step already.
        if (next <= 0 || next === number) continue;
        const known = locals.at(next);
        if (known.parent === number && known.step === step) continue;
        otherWays++;
        for (const [further, wanted] of known.successors.entries()) {
          if (wanted < 0) continue;
          const member = locals.rebuild(number);
          for (const one of [step, further]) {
            member.perform(
              locals.inputOf(one >> 1),
              one % 2 === 1 ? "stalls" : "works",
            );
          }
          assertEquals(
            memberKey(member),
            memberKey(locals.rebuild(wanted)),
          );
          assertEquals(
            JSON.stringify(toHearing(member)),
            JSON.stringify({ ...locals.at(wanted).hearing, id: undefined }),
          );
        }
      }
    }
    assert(otherWays > 50, `only ${otherWays} alternative ways`);
  });
});

describe("parts of the search", () => {
  it("RowSet returns the same number for equal rows, even after it has grown", () => {
    const rows = new RowSet(2);
    for (let round = 0; round < 2; round++) {
      for (let i = 0; i < 10_000; i++) {
        assertEquals(rows.numberOf(Uint32Array.of(i % 100, i)), i);
      }
    }
    assertEquals(rows.size, 10_000);
  });

  it("RankQueue returns the lowest rank first, and the oldest item of a rank first", () => {
    const queue = new RankQueue();
    const ranks = [5, 3, 5, 1, 4, 3, 1, 9, 2];
    for (const [index, rank] of ranks.entries()) queue.push(index, rank);
    const taken: number[] = [];
    for (let i = queue.pop(); i !== undefined; i = queue.pop()) taken.push(i);
    assertEquals(taken, [3, 6, 8, 1, 5, 4, 0, 2, 7]);
  });

  it("replay() rejects a message that was not sent", () => {
    const scenario = createScenario(DEFAULT_BOUNDS);
    const message = {
      type: "requestVoteResponse",
      from: 2,
      to: 1,
      term: 1,
      reject: false,
    } as const;
    assertThrows(
      () =>
        replay(scenario, [
          { id: 1, input: { type: "campaign" }, disk: "works" },
          { id: 1, input: { type: "deliver", message }, disk: "works" },
        ]),
      TypeError,
      "was not sent",
    );
  });

  it("parseArguments() rejects wrong arguments", () => {
    for (
      const words of [
        ["--entries", "x"],
        ["--nonsense"],
        ["--terms"],
        ["--change", "everything"],
        ["--crashes", "64"],
      ]
    ) assertThrows(() => parseArguments(words), TypeError);
    assertEquals(parseArguments(["--terms", "3"]).bounds?.terms, 3);
    assertEquals(parseArguments(["--seconds", "3"]).bounds, undefined);
  });
});
