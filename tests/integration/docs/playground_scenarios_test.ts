/** Checks what each chapter of the playground's narration claims. */
import { assert, assertEquals, assertExists } from "@std/assert";
import { describe, it } from "node:test";
import {
  type Frame,
  leaderOf,
  type MemberFrame,
  memberOf,
} from "../../../docs/playground/model/frame.ts";
import { record, SCENARIOS } from "../../../docs/playground/model/scenarios.ts";

const ALL = [1, 2, 3, 4, 5];

async function play(id: string) {
  const scenario = SCENARIOS.find((it) => it.id === id);
  assertExists(scenario);
  const { run, chapters } = await record(scenario);
  const chapter = async (title: string): Promise<Frame> => {
    const time = chapters.find((it) => it.title.includes(title))?.time;
    assertExists(time, title);
    return { ...await run.seek(time), time };
  };
  return { run, chapter };
}

/** Returns the ids of the members that have all the given values. */
function who({ members }: Frame, values: Partial<MemberFrame>): number[] {
  return members.filter((member) =>
    Object.entries(values).every(([key, it]) => Reflect.get(member, key) === it)
  ).map(({ id }) => id);
}

/** Returns the ids of the members that store an entry, given as `label@term`. */
function holders({ members }: Frame, index: number, entry: string): number[] {
  return members.filter(({ log }) =>
    log.some((it) => it.index === index && `${it.label}@${it.term}` === entry)
  ).map(({ id }) => id);
}

function outcomes({ requests }: Frame): string[] {
  return requests.map(({ outcome }) => outcome);
}

function wasApplied(frames: readonly Frame[], write: string): boolean {
  return frames.some((it) =>
    it.members.some(({ state }) => state.includes(write))
  );
}

describe("The scenarios of the playground", () => {
  it("show a timeout, a pre-vote and an election", async () => {
    const { run, chapter } = await play("election");
    const start = await chapter("S1 leads");
    assertEquals(who(start, { role: "leader", term: 1 }), [1]);

    const silent = await chapter("heartbeats stop");
    assertEquals(who(silent, { role: "crashed" }), [1]);
    for (const id of [2, 3, 4, 5]) {
      assert(memberOf(silent, id).timeLeft < memberOf(start, id).timeLeft);
    }

    const first = who(await chapter("pre-vote"), {
      role: "preCandidate",
      term: 1,
    });
    const [vote = 0] = first;
    assertEquals(
      who(await chapter("begins"), { role: "candidate", term: 2, vote }),
      first,
    );

    const won = await chapter("votes win");
    assertEquals(who(won, { role: "leader", commitIndex: 2 }), [vote]);
    assert(who(won, { term: 2, vote }).length >= 3);
    assertEquals(holders(won, 3, "no-op@2"), [vote]);

    const end = await chapter("S1 returns");
    assertEquals(memberOf(end, 1).role, "follower");
    assertEquals(who(end, { term: 2, commitIndex: 3 }), ALL);
    await run.act(
      run.end,
      ["crash", 1],
      ["crash", vote],
      ["crash", vote === 2 ? 3 : 2],
    );
    assertEquals(leaderOf(await run.seek(run.end + 3_000)), undefined);
  });

  it("show that a partitioned leader cannot commit", async () => {
    const { run, chapter } = await play("partition");
    assertEquals(who(await chapter("healthy"), { state: "x=1" }), ALL);

    const split = await chapter("minority");
    assertEquals(who(split, { role: "leader" }), [1]);
    assertEquals(holders(split, 4, "y=2@1"), [1, 2]);
    assertEquals(outcomes(split), ["committed", "pending"]);

    const moved = await chapter("moves on");
    assertEquals(holders(moved, 4, "y=2@1"), [1, 2]);
    assertEquals(holders(moved, 4, "no-op@2"), [3, 4, 5]);
    assertEquals(leaderOf(moved)?.state, "x=1 z=3");

    const unknown = await chapter("unknown");
    assertEquals(who(unknown, { term: 1 }), [1, 2]);
    assertEquals(who(unknown, { term: 1, role: "leader" }), []);
    assertEquals(outcomes(unknown), ["committed", "unknown", "committed"]);

    const healed = await chapter("heals");
    assertEquals(holders(healed, 4, "no-op@2"), ALL);
    assertEquals(who(healed, { state: "x=1 z=3" }), ALL);
    assert(!wasApplied(run.frames, "y=2"));
  });

  it("overwrite an entry that a majority stores, as in Figure 8", async () => {
    const { run, chapter } = await play("figure8");
    const a = await chapter("(a)");
    assertEquals(who(a, { role: "leader", term: 2 }), [1]);
    assertEquals(holders(a, 4, "x=1@2"), [1, 2]);

    const b = await chapter("(b)");
    assertEquals(who(b, { role: "crashed" }), [1]);
    assertEquals(who(b, { term: 3, vote: 5 }), [3, 4, 5]);
    assertEquals(holders(b, 4, "no-op@3"), [5]);

    const c = await chapter("(c)");
    assertEquals(who(c, { role: "crashed" }), [5]);
    assertEquals(who(c, { role: "leader", term: 4 }), [1]);
    assertEquals(holders(c, 4, "x=1@2"), [1, 2, 3]);
    assertEquals(holders(c, 5, "no-op@4"), [1, 2]);
    assertEquals(memberOf(c, 1).matched, { 1: 5, 2: 5, 3: 4, 4: 0, 5: 0 });
    assertEquals(who(c, { commitIndex: 3 }), ALL);

    const d = await chapter("(d)");
    assertEquals(who(d, { term: 5, vote: 5 }), [3, 4, 5]);
    assertEquals(holders(d, 4, "no-op@3"), [2, 3, 4, 5]);

    const end = await chapter("No acknowledged write");
    assertEquals(holders(end, 4, "no-op@3"), ALL);
    assertEquals(outcomes(end), ["unknown"]);
    assert(!wasApplied(run.frames, "x=1"));
  });

  it("end as in Figure 8 (e) if the visitor takes over at (c)", async () => {
    const { run, chapter } = await play("figure8");
    await run.act((await chapter("(c)")).time);
    const e = await run.seek(run.end + 100);
    assertEquals(who(e, { commitIndex: 5, state: "x=1" }), [1]);

    await run.act(run.end, ["crash", 1], ["restart", 5], ["campaign", 5]);
    await run.act(run.end + 120, ["campaign", 5]);
    const refused = await run.seek(run.end + 150);
    assertEquals(who(refused, { term: 5 }), [2, 3, 4, 5]);
    assertEquals(leaderOf(refused), undefined);
  });
});
