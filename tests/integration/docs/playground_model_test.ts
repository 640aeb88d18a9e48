/** Tests the playground's runs and links without a browser. */
import { assert, assertEquals, assertRejects, assertThrows } from "@std/assert";
import { describe, it } from "node:test";
import { formatLink, parseLink } from "../../../docs/playground/model/link.ts";
import { SANDBOX } from "../../../docs/playground/model/player.ts";
import { Registers } from "../../../docs/playground/model/registers.ts";
import { Run } from "../../../docs/playground/model/run.ts";
import {
  type Action,
  MAX_ACTIONS,
} from "../../../docs/playground/model/script.ts";
import { SimRandom } from "../../../src/simulator/base/prng.ts";

/** Also acts in the past, and on members that are down or do not exist. */
async function playAtRandom(seed: number): Promise<Run> {
  const random = new SimRandom(seed);
  const rules = seed % 2 === 0 ? "balsa" : "paper";
  const run = new Run({ ...SANDBOX, seed, size: 3, rules });
  await run.seek(500);
  for (let count = 1; count <= 40; count++) {
    const at = run.end + (count === 10 ? -150 : random.below(150));
    const { flights } = await run.seek(at);
    const id = random.between(1, 4);
    const action = random.pick<Action>([
      ["write", id],
      ["restart", id],
      [random.pick(["crash", "campaign", "add"] as const), id],
      [random.pick(["cut", "heal"] as const), id, random.between(1, 4)],
      ["drop", flights[0]?.id ?? 1],
    ]);
    await run.act(at, action);
  }
  return run;
}

describe("A run of the playground", () => {
  for (const seed of [1, 2]) {
    it(`is replayed frame by frame from its link (seed ${seed})`, async () => {
      const run = await playAtRandom(seed);
      const link = formatLink({ source: run.script, time: run.end });
      const { source, time } = parseLink(link);
      assert("actions" in source && time !== undefined);
      const replay = new Run(source);
      await replay.seek(time);
      // Disks get random ids, which the page never shows.
      const shown = ({ frames }: Run) =>
        frames.map((frame) =>
          JSON.stringify(frame, (key, it) => key === "storageId" ? "" : it)
        );
      assertEquals(shown(replay), shown(run));
    });
  }

  it("promotes a new member once it has caught up", async () => {
    const run = new Run({ ...SANDBOX, size: 3 });
    await run.act(600, ["write", 2], ["add", 1]);
    assertEquals((await run.seek(2_000)).members[3]?.state, "x=1");
    const roles = run.frames.flatMap(({ members }) => members[3]?.role ?? []);
    assertEquals([...new Set(roles)], ["joining", "learner", "follower"]);
  });

  it("refuses more actions than a link may hold", async () => {
    const run = new Run(SANDBOX);
    const writes = Array<Action>(MAX_ACTIONS).fill(["write", 1]);
    await assertRejects(() => run.act(0, ...writes), RangeError);
    assertEquals(run.script, SANDBOX);
  });
});

describe("A link to the playground", () => {
  const setup = "seed=0&size=3&rules=balsa";
  const mistakes = {
    "a seed": "size=3",
    "1 to 7 members": "seed=1&size=8",
    "the rules": "seed=1&size=3&rules=constructor",
    "the name of a scenario": "scenario=nope",
    "a time": `${setup}&t=60001`,
    "an action": `${setup}&do=5.cut.1`,
    "actions in chronological order": `${setup}&do=5.write.1_4.write.1`,
    "at most 300": `${setup}&do=${Array(301).fill("1.write.1").join("_")}`,
  };
  for (const [expected, link] of Object.entries(mistakes)) {
    it(`is refused with "expected ${expected}"`, () => {
      assertThrows(() => parseLink(link), RangeError, `expected ${expected}`);
    });
  }
});

it("The playground's machine restores its snapshot", async () => {
  const [source, target] = [new Registers(), new Registers()];
  const entry = (command: string, at: number) => ({
    command,
    index: at + 1,
    term: 1,
  });
  source.apply(["y=1", "x=2", "y=3"].map(entry));
  target.apply(["z=4"].map(entry));
  await target.restore(source.snapshot().chunks());
  assertEquals(target.query(), "x=2 y=3");
});
