import { describe, it } from "node:test";
import { assert, assertAlmostEquals, assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  startTestCluster,
  type TestCluster,
} from "../../../../../src/testing/mod.ts";
import { withVirtualTime } from "../../../../support/host/virtual_time.ts";
import { assertMentions } from "../../../../support/messages.ts";

const QUOTA = 200_000;
const LENGTH = 1_000;
const IDS = [1, 2, 3];

interface Changes {
  /** How much version 2 adds to each row of the two tables. */
  readonly growth?: readonly [accounts: number, visits: number];
  /** The name of `accounts` in version 2. */
  readonly name?: string;
  readonly fields?: object;
  readonly isIndexed?: boolean;
  /** Called whenever a row of `visits` is converted. */
  readonly onVisit?: () => void;
}

function release(
  { fields, growth, isIndexed, name = "accounts", onVisit }: Changes = {},
) {
  const resize = (by: number, notify?: () => void) => (row: object) => {
    notify?.();
    return { text: "x".repeat(Object(row).text.length + by) };
  };
  const row = z.object({ text: z.string() });
  const indexes = isIndexed ? { byText: { on: ["text"] } as const } : {};
  return defineMachine({
    state: {
      ...fields,
      ...{ [name]: new Table({ key: z.int(), row }) } as object,
      visits: new Table({ key: z.int(), row, indexes: indexes as never }),
    },
    ...growth && {
      version: 2,
      migrations: {
        2: {
          ...name !== "accounts" && { $rename: { accounts: name } },
          [name]: resize(growth[0]),
          visits: resize(growth[1], onVisit),
        } as never,
      },
    },
    commands: {
      add: {
        run(state) {
          const key = state.visits.size;
          state.visits.set(key, { text: "x".repeat(LENGTH) });
          Reflect.get(state, name).set(key, { text: "x".repeat(LENGTH) });
        },
      },
      extend: {
        input: z.int(),
        run: (state, key) =>
          void Reflect.get(state, name).set(key, {
            text: "x".repeat(2 * LENGTH),
          }),
      },
    },
    queries: { size: ({ visits }) => visits.size },
  });
}

type Cluster = TestCluster<ReturnType<typeof release>>;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const shareOf = (cluster: Cluster, id = 1) =>
  Number(cluster.member(id).status().stateBytes) / QUOTA;
const oldestOf = (cluster: Cluster) =>
  cluster.members.map((it) => it.status().versions?.oldest);

/** Inserts rows up to the quota, and extends them beyond it. */
async function fill(cluster: Cluster, share: number): Promise<void> {
  const { commands, id } = await cluster.leader();
  while (shareOf(cluster, id) < Math.min(1, share)) await commands.add();
  for (let key = 0; shareOf(cluster, id) < share; key++) {
    await commands.extend(key);
  }
  await cluster.advance(0);
}

function withCluster(
  share: number,
  test: (cluster: Cluster) => Promise<void>,
  first?: Changes,
) {
  return withVirtualTime(async () => {
    // Small entries split the rewrite into many steps.
    await using cluster = await startTestCluster(release(first), {
      limits: { maxStateBytes: QUOTA, maxEntryBytes: 16_000 },
    });
    await fill(cluster, share);
    await test(cluster);
  });
}

/** Returns the first refusal. Otherwise, gives the group time to switch. */
async function deploy(cluster: Cluster, changes: Changes, ids = IDS) {
  for (const id of ids) {
    const member = await cluster.restart(id, release(changes));
    const { problem } = member.status().versions ?? {};
    if (problem !== undefined) return problem;
  }
  await sleep(1_000);
  return "";
}

describe("a release that grows one table and shrinks another", () => {
  it("is refused if the rewrite would reach the quota on the way", () =>
    withCluster(0.81, async (cluster) => {
      const refusal = await deploy(cluster, { growth: [600, -900] });
      assertMentions(refusal, "would grow", "before it shrinks");
      assertEquals(await deploy(cluster, {}, [1]), "");
      await cluster.member(1).commands.add();
    }));

  const fitting: Record<string, Changes> = {
    "the first table shrinks": { growth: [-900, 600] },
    "a rename puts the growing table last": {
      growth: [600, -900],
      name: "wallets",
    },
    "the peak is below the quota": { growth: [400, -900] },
  };
  for (const [when, changes] of Object.entries(fitting)) {
    it(`finishes if ${when}`, () =>
      withCluster(0.81, async (cluster) => {
        assertEquals(await deploy(cluster, changes), "");
        assertEquals(oldestOf(cluster), [2, 2, 2]);
        await cluster.member(1).commands.add();
      }));
  }
});

describe("a release for a state that is at its quota", () => {
  it("may add a small field", () =>
    withCluster(1, async (cluster) => {
      assertEquals(await deploy(cluster, { fields: { isOpen: true } }), "");
      assert(await cluster.member(1).queries.size() > 0);
    }));

  const harmless: Record<string, Changes> = {
    "adds a few bytes to each row": { growth: [8, 8] },
    "reuses the space that it has freed": { growth: [-400, 400] },
  };
  for (const [what, changes] of Object.entries(harmless)) {
    it(`finishes a migration that ${what}`, () =>
      withCluster(1.08, async (cluster) => {
        assertEquals(await deploy(cluster, changes), "");
        assertEquals(oldestOf(cluster), [2, 2, 2]);
      }));
  }

  it("finishes although all members crash in the middle of the rewrite", () =>
    withCluster(1.08, async (cluster) => {
      let crashed: Promise<unknown> | undefined;
      // The rewrite has shrunk `accounts`, and is growing `visits` again.
      const onVisit = () => {
        const leader = cluster.members.map((it) => it.status())
          .find((it) => it.role === "leader" && it.versions?.stored === 2);
        if (leader === undefined || crashed !== undefined) return;
        const share = Number(leader.stateBytes) / QUOTA;
        if (share < 0.95 || share > 1.02) return;
        crashed = Promise.resolve()
          .then(() => Promise.all(IDS.map((id) => cluster.crash(id))));
      };
      const changes = { growth: [-400, 400], onVisit } as const;
      await deploy(cluster, changes, [1, 2]);
      await cluster.stop(3);
      await sleep(1_000);
      await crashed;
      assertEquals(cluster.member(1).status().versions?.oldest, 1);
      assert(crashed !== undefined);
      assertEquals(await deploy(cluster, changes), "");
      assertEquals(oldestOf(cluster), [2, 2, 2]);
    }));

  it("finishes although callers use the reserve during the rewrite", () =>
    withCluster(1.02, async (cluster) => {
      let extended: Promise<unknown> | undefined;
      const onVisit = () => {
        const leader = cluster.members.find((it) =>
          it.status().role === "leader" && it.status().versions?.stored === 2
        );
        extended ??= leader &&
          Promise.resolve(60).then(leader.commands.extend);
      };
      assertEquals(await deploy(cluster, { growth: [8, 8], onVisit }), "");
      assert(extended);
      await extended;
      assert(shareOf(cluster) > 1);
      assertEquals(oldestOf(cluster), [2, 2, 2]);
    }));

  it("is refused if it grows the state by more than 1% of the quota", () =>
    withCluster(1, async (cluster) => {
      const fields = { motto: "x".repeat(2_100) };
      assertMentions(await deploy(cluster, { fields }), "would grow");
      assertMentions(await deploy(cluster, { growth: [16, 16] }), "would grow");
    }));

  it("is refused if a dropped index pays for a rewrite that ends above the quota", () =>
    withCluster(1, async (cluster) => {
      const { commands } = await cluster.leader();
      for (let key = 0; key < 12; key++) await commands.extend(key);
      assertMentions(await deploy(cluster, { growth: [0, 960] }), "would grow");
    }, { isIndexed: true }));

  it("is refused once small releases have used up the reserve", () =>
    withCluster(1.08, async (cluster) => {
      const fields: Record<string, string> = {};
      let refusal = "";
      for (let count = 0; count < 30 && refusal === ""; count++) {
        fields[`motto${count}`] = "x".repeat(1_500);
        refusal = await deploy(cluster, { fields: { ...fields } });
      }
      assertMentions(refusal, "would grow");
      assertAlmostEquals(shareOf(cluster), 1.245, 0.006, refusal);
    }));

  it("pauses a large rewrite if callers have filled the state since the check", () =>
    withCluster(0.1, async (cluster) => {
      assertEquals(await deploy(cluster, { growth: [80, 80] }, [1, 2]), "");
      await fill(cluster, 1);
      const before = shareOf(cluster);
      await cluster.stop(3);
      // A new leader must not begin with a new allowance.
      for (let round = 0; round < 3; round++) {
        await sleep(1_000);
        await deploy(cluster, { growth: [80, 80] }, [3, 2, 1]);
      }
      assertEquals(oldestOf(cluster), [1, 1, 1]);
      assert(shareOf(cluster) < before + 0.012, `${shareOf(cluster)}`);
    }));
});
