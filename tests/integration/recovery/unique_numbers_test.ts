/** No path that begins a new history hands out a number of an earlier one. */
import { writeFileSync } from "node:fs";
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { defineMachine, type GroupOf } from "@balsa/raft";
import { startCatalog } from "@balsa/raft/catalog";
import { KvMachine } from "@balsa/raft/machines/kv";
import { restore } from "@balsa/raft/recovery";
import { findCatalog } from "../../../src/catalog/host_catalog.ts";
import type { AnyGroup } from "../../../src/host/raft_group.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { joinBytes } from "../../../src/util/bytes.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { withHosts } from "../../support/catalog/hosts.ts";
import { holdMove } from "../../support/catalog/moves.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import {
  addressOf,
  type KvGroup,
  type Running,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";

const newOrders = defineMachine({
  state: { count: 0 },
  commands: {
    order: { run: (state, _, ctx) => (state.count++, ctx.id) },
    peek: { run: (_state, _, ctx) => ctx.id },
  },
});

/** A machine, and the numbers that one round of calls gets from it. */
interface Kind {
  readonly newMachine: () => KvMachine;
  draw(group: AnyGroup): Promise<Record<string, number>>;
}

const KINDS: Record<string, Kind> = {
  "ctx.id": {
    newMachine: () => newOrders() as unknown as KvMachine,
    async draw(group) {
      const { commands } = group as GroupOf<typeof newOrders>;
      return { peek: await commands.peek(), order: await commands.order() };
    },
  },
  "revisions and lease ids": {
    newMachine: () => new KvMachine(),
    async draw(group) {
      const kv = group as KvGroup;
      const value = new Uint8Array();
      const put = (await kv.propose({ type: "put", key: "k", value })).result;
      const { result } = await kv.propose({ type: "grant", ttlMs: 1e9 });
      assert(put.type === "put" && "lease" in result);
      return { revision: put.revision, lease: Number(result.lease) };
    },
  },
};

/** Remembers the numbers of all histories. */
class Numbers {
  readonly #kind: Kind;
  readonly #all = new Map<string, number[]>();
  readonly #terms: number[] = [];

  constructor(kind: Kind) {
    this.#kind = kind;
  }

  /** Draws numbers from a new history. */
  async check(group: AnyGroup, { isOrdered = true } = {}): Promise<void> {
    const add = (name: string, all: number[], number: number) => {
      assert(Number.isSafeInteger(number) && !all.includes(number), name);
      assert(!isOrdered || all.every((old) => old < number), name);
      all.push(number);
    };
    for (let round = 0; round < 10; round++) {
      const drawn = await this.#kind.draw(group);
      for (const [name, number] of Object.entries(drawn)) {
        if (!this.#all.has(name)) this.#all.set(name, []);
        add(name, present(this.#all.get(name)), number);
      }
    }
    add("term", this.#terms, group.status().term);
  }
}

async function toBytes(group: AnyGroup): Promise<Uint8Array> {
  const chunks = [];
  for await (const chunk of (await group.backup()).chunks()) {
    chunks.push(chunk.slice());
  }
  return joinBytes(chunks);
}

async function* stream(bytes: Uint8Array) {
  yield bytes;
}

/** Runs a test that can set the wall clock forward or back. */
function withClock(
  test: (site: Site, shift: (ms: number) => void) => Promise<void>,
): Promise<void> {
  return withVirtualTime(async () => {
    const { now } = Date;
    let offset = 0;
    Date.now = () => now() + offset;
    try {
      await withSite((site) => test(site, (ms) => offset += ms));
    } finally {
      Date.now = now;
    }
  }, { realIo: true });
}

for (const [name, kind] of Object.entries(KINDS)) {
  /** Restores a backup on each server, if one is given, and starts the servers. */
  const start = async (
    site: Site,
    attempt: string,
    { backup, ids = [1] }: { backup?: Uint8Array | undefined; ids?: number[] } =
      {},
  ): Promise<Running[]> => {
    const deployment = backup ? "restored" : "first";
    const members = ids.map((id) => ({ id, address: addressOf(id) }));
    for (const id of backup ? ids : []) {
      const [file, directory] = ["backup", attempt + id].map((it) =>
        site.path(it)
      );
      writeFileSync(present(file), present(backup));
      const isSame = { sameDeployment: true };
      await restore({
        file: present(file),
        directory,
        deployment,
        id,
        members,
        ...isSame,
      });
    }
    return await Promise.all(
      ids.map((id) =>
        site.start(attempt + id, deployment, {
          id,
          members,
          machine: kind.newMachine(),
        })
      ),
    );
  };

  describe(`${name} after a recovery`, () => {
    it("increase if one backup is restored again at once, under the same name", () =>
      withClock(async (site) => {
        const numbers = new Numbers(kind);
        let backup: Uint8Array | undefined;
        for (
          const [attempt, ids] of [[1], [1], [1], [1, 2, 3], [1, 2, 3]]
            .entries()
        ) {
          const running = await start(site, `${attempt}-`, { backup, ids });
          const { group } = present(running[0]);
          await kind.draw(group);
          backup ??= await toBytes(group);
          await numbers.check(group);
          await site.stop(...running);
        }
      }));

    const CLOCKS = {
      "increase if recoveries are an hour apart": [3_600_000, true],
      "differ if recoveries follow each other at once": [0, false],
      "differ if the clock keeps going back": [-4e11, false],
    } as const;
    for (const [title, [shiftMs, isOrdered]] of Object.entries(CLOCKS)) {
      it(`${title}, in a chain of older and newer data`, () =>
        withClock(async (site, shift) => {
          const random = seededRandom(7);
          const numbers = new Numbers(kind);
          const backups: Uint8Array[] = [];
          let running = await start(site, "0-");
          let directory = "0-1";
          for (let attempt = 1; attempt <= 6; attempt++) {
            const { group } = present(running[0]);
            await numbers.check(group, { isOrdered });
            backups.push(await toBytes(group));
            await site.stop(...running);
            shift(shiftMs);
            const id = 10 * attempt;
            if (attempt % 3 > 0) {
              const backup = backups[Math.floor(random() * backups.length)];
              running = await start(site, `${attempt}-`, { backup, ids: [id] });
              directory = `${attempt}-${id}`;
              continue;
            }
            const deployment = `forced-${attempt}`;
            const only = { group: 1, asGroup: 1 };
            const forced = { deployment, id, address: addressOf(id), only };
            await forceNewCluster({
              directory: site.path(directory),
              ...forced,
            });
            const machine = kind.newMachine();
            running = [
              await site.start(directory, deployment, { id, machine }),
            ];
          }
        }));
    }

    it("increase through restores, moves and canceled moves of a tenant", () =>
      withHosts(1, async (hosts) => {
        const host = await hosts.startHost(1);
        const members = [host.address];
        const catalog = await startCatalog(host, {
          members,
          newMachine: kind.newMachine,
        });
        const { moves } = present(findCatalog(host));
        const numbers = new Numbers(kind);
        let group: AnyGroup = await catalog.create("a");
        await numbers.check(group);
        const backups = [await toBytes(group)];

        // An arrival has lost nothing, so it uses up next to no numbers.
        const { conf: { clusterId } } = catalog.member.status();
        const move = await holdMove(host, "a", {
          clusterId,
          to: moves.deployment,
        });
        const { term } = group.status();
        const arrived = await moves.receive("b", move.plan, {
          backup: (await group.backup()).chunks(),
          from: "a",
        });
        await numbers.check(arrived);
        assert(arrived.status().term < term + 20);
        // The source does not know that the destination has served.
        await move.cancel();
        group = present(await catalog.open("a"));
        await numbers.check(group);

        for (const at of [0, 0, 2, 0, 1, 4, 0]) {
          backups.push(await toBytes(group));
          const backup = stream(present(backups[at]));
          group = await catalog.create("a", {
            backup,
            replace: true,
            timers: "keep",
          });
          await numbers.check(group);
        }
      }));
  });
}

describe("ctx.id without a recovery", () => {
  it("is what a leader of any release derives from the log index", () =>
    withClock(async (site) => {
      const members = [{ id: 1, address: addressOf(1) }];
      const machine = newOrders() as unknown as KvMachine;
      const { group } = await site.start("1", "first", {
        id: 1,
        members,
        machine,
      });
      const { order } = await present(KINDS["ctx.id"]).draw(group);
      assertEquals(order, 100 * group.status().lastIndex);
    }));
});
