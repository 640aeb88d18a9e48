/** Tests of `KvClient.lease()`. */
import { assert, assertEquals } from "@std/assert";
import { after, before, describe, it } from "node:test";
import {
  KvClient,
  KvError,
  type KvRequest,
} from "../../../../contrib/etcd/client/mod.ts";
import { Trio } from "../support/trio.ts";

let trio: Trio;

/** Returns a client. While `isCut` returns true, no request gets a response. */
function connect(isCut: () => boolean = () => false): KvClient {
  return new KvClient({
    endpoints: [1, 2, 3].map((id) => `http://member-${id}`),
    timeoutMs: 20_000,
    fetch: async (url, { body, signal, ...request }: KvRequest) => {
      if (isCut()) {
        await new Promise((_, reject) => {
          signal.throwIfAborted();
          signal.addEventListener("abort", () => reject(signal.reason));
        });
      }
      const app = trio.members.find(({ id }) => url.includes(`-${id}/`))?.app;
      assert(app !== undefined, `no member has the URL ${url}`);
      const init = { ...request, signal, body: body ?? null };
      return await app.fetch(new Request(url, init));
    },
  });
}

async function textAt(kv: KvClient, key: string): Promise<string | undefined> {
  const item = await kv.get(key);
  return item === null ? undefined : new TextDecoder().decode(item.value);
}

describe("KvClient.lease()", () => {
  before(async () => {
    trio = await Trio.start({ timeoutMs: 20_000 });
  });
  after(() => trio.stop());

  it("keeps a lease until it is revoked", async () => {
    const kv = connect();
    const lease = await kv.lease(3_000);
    await kv.put("lease/kept", "1", { lease: lease.id });
    // Nobody renews this lease.
    const { group } = trio.members[0] ?? {};
    const other = await group?.propose({ type: "grant", ttlMs: 4_000 });
    assert(other?.result.type === "lease");
    const key = "lease/other";
    const from = await kv.put(key, "1", {
      lease: Number(other.result.lease),
    });
    for await (const _ of kv.watch({ key, from })) break;
    assertEquals(await textAt(kv, "lease/kept"), "1");
    assertEquals(lease.lost.aborted, false);
    await lease.revoke();
    assertEquals(await kv.get("lease/kept"), null);
  });

  it("reports the loss of a lease that it cannot renew", async () => {
    let isCut = false;
    const { lost } = await connect(() => isCut).lease(1_000);
    isCut = true;
    assertEquals(lost.aborted, false);
    await new Promise((resolve) => lost.addEventListener("abort", resolve));
    assert(lost.reason instanceof KvError);
    assertEquals(lost.reason.code, "leaseLost");
  });
});
