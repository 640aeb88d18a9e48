/**
 * Tests that a member in a worker exchanges messages with members outside.
 * Workers can only send requests with `fetch`. miniflare runs the worker.
 */
import { before, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { Miniflare } from "miniflare";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { parseAddress } from "../../../transports/link/channel.ts";
import { freeAddress } from "../../support/ports.ts";
import { SECRET } from "../../transports/link/secret_peer.ts";
import { bundleWorker } from "../bundle_worker.ts";

let script = "";

before(async () => {
  script = await bundleWorker(new URL("./worker.ts", import.meta.url));
});

function startWorker(
  addresses: readonly string[],
  secret: string,
): Miniflare {
  return new Miniflare({
    modules: true,
    script,
    ...parseAddress(addresses[1] ?? ""),
    compatibilityDate: "2026-01-01",
    compatibilityFlags: ["nodejs_compat"],
    bindings: { ADDRESSES: [...addresses], SECRET: secret },
    durableObjects: { MEMBER: { className: "Member", useSQLite: true } },
  });
}

function start(id: number, addresses: string[], secret: string) {
  return startCustomMember({
    deployment: "edge",
    address: addresses[id - 1] ?? "",
    storage: new MemoryStorage(),
    transport: new HttpTransport({
      fetch,
      ...secret !== "" && { secret },
    }),
    tuning: { tickMs: 100 },
    group: 1,
    id,
    members: [1, 3].map((id) => ({ id, address: addresses[id - 1] ?? "" })),
    machine: new KvMachine(),
    snapshots: { trailing: 1 },
  });
}

async function serveWithWorker(secret: string): Promise<void> {
  const addresses = [
    await freeAddress(),
    await freeAddress(),
    await freeAddress(),
  ];
  const [first, third] = await Promise.all(
    [1, 3].map((id) => start(id, addresses, secret)),
  );
  assert(first !== undefined && third !== undefined);
  let worker: Miniflare | undefined;
  try {
    const put = { type: "put", key: "colour" } as const;
    const text = new TextEncoder();
    for (const shade of ["a", "b", "c", "d"]) {
      await first.propose({ ...put, value: text.encode(shade) });
    }
    // The log no longer contains the first entries, so the worker needs a
    // snapshot.
    await Promise.all([first.snapshot(), third.snapshot()]);
    worker = startWorker(addresses, secret);
    await worker.ready;
    const added = {
      id: 2,
      address: addresses[1] ?? "",
      role: "staging",
    } as const;
    await first.changeMembership({ add: [added] });
    const { snapshotIndex } = await send(worker, "from the worker");
    assert(snapshotIndex > 0, "the worker did not receive a snapshot");
    for await (const _ of first.events()) {
      if (first.status().conf.voters.includes(2)) break;
    }
    // Without member 3, the worker is part of every majority.
    await third.stop();
    await first.propose({ ...put, value: text.encode("from outside") });
    for (let leader = 0; leader !== 2;) {
      // A transfer fails if it takes longer than an election timeout.
      await first.transferLeadership(2).catch(() => {});
      ({ leader } = await send(worker, "from the new leader"));
    }
    const answer = await first.read({ type: "get", key: "colour" });
    const value = answer.type === "get" ? answer.item?.value : undefined;
    assertEquals(new TextDecoder().decode(value), "from the new leader");
  } finally {
    await Promise.all([first.stop(), third.stop()]);
    await worker?.dispose();
  }
}

/**
 * Writes a value through the worker. Returns the status of its member. Retries
 * the write if it fails, because the leader can change at any time.
 */
async function send(
  worker: Miniflare,
  value: string,
): Promise<{ leader: number; snapshotIndex: number }> {
  const init = { method: "POST", body: value };
  for (let attempt = 1;; attempt++) {
    const response = await worker.dispatchFetch("http://edge/put", init);
    const answer = await response.text();
    if (response.ok) return JSON.parse(answer);
    assert(attempt < 10, answer);
  }
}

describe("HttpTransport in a worker", () => {
  it("fulfils the transport contract", async () => {
    const worker = startWorker(["", await freeAddress()], "");
    try {
      const response = await worker.dispatchFetch("http://edge/suite");
      const text = await response.text();
      assert(response.ok, text);
      const results: [string, string][] = JSON.parse(text);
      assert(results.length > 10, "the suite did not run");
      assertEquals(results.filter(([, result]) => result !== "ok"), []);
    } finally {
      await worker.dispose();
    }
  });

  it("exchanges messages and snapshots with other hosts", async () => {
    await serveWithWorker("");
  });

  it("exchanges them with a shared secret", async () => {
    await serveWithWorker(SECRET);
  });
});
