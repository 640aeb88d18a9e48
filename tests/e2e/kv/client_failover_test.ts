import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import { KvClient } from "../../../contrib/etcd/client/mod.ts";
import { KvCluster } from "./cluster.ts";

const WRITERS = 64;

let cluster: KvCluster;
before(async () => {
  cluster = await KvCluster.create();
  await cluster.startAll();
});
after(() => cluster.close());

/** Returns a client whose requests begin with the member `first`. */
function connect(first: number): KvClient {
  const ids = [first, ...cluster.ids.filter((id) => id !== first)];
  const endpoints = ids.map((id) => cluster.url(id));
  return new KvClient({ endpoints, timeoutMs: 60_000 });
}

/**
 * Writes to many keys while `disturb` runs. Checks that each write took effect
 * exactly once, and that a watch reports exactly these writes.
 */
async function writeDuring(
  name: string,
  first: number,
  disturb: () => Promise<void>,
): Promise<void> {
  const kv = connect(first);
  const prefix = `${name}/`;
  const from = await kv.put(name, "begin");
  const watching = (async () => {
    const seen: string[] = [];
    for await (const { changes } of kv.watch({ from })) {
      for (const { key } of changes) {
        if (key === name) return seen;
        seen.push(key);
      }
    }
    return seen;
  })();
  let isOver = false;
  let count = 0;
  const writing = Array.from({ length: WRITERS }, async (_, writer) => {
    const key = prefix + writer;
    let own = 0;
    for (; !isOver; own++) {
      await kv.put(key, `${own}`);
      count++;
    }
    return own;
  });
  const progress = async () => {
    const goal = count + 10 * WRITERS;
    while (count < goal) await kv.get(name);
  };
  await progress();
  await disturb();
  await progress();
  isOver = true;
  const written = await Promise.all(writing);
  for (const [writer, own] of written.entries()) {
    const item = await kv.get(prefix + writer);
    assertEquals(item?.version, own, `writes of ${writer}`);
  }
  await kv.put(name, "end");
  const seen = await watching;
  assertEquals(seen.length, count);
  assert(seen.every((key) => key.startsWith(prefix)));
}

describe("KvClient", () => {
  it("neither loses nor duplicates writes when the leader is killed, and resumes its watch", async () => {
    const leader = await cluster.leader();
    await writeDuring("killed", leader, async () => {
      await cluster.kill([leader]);
    });
    await cluster.start(leader);
    await cluster.caughtUp();
  });

  it("fails over to another member when the leader hangs", async () => {
    const leader = await cluster.leader();
    try {
      await writeDuring("paused", leader, () => {
        cluster.process(leader).send("SIGSTOP");
        return Promise.resolve();
      });
    } finally {
      cluster.process(leader).send("SIGCONT");
    }
  });
});
