/** Tests `POST /join`. */
import { after, before, describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { RaftHost } from "@balsa/raft";
import { KvMachine } from "@balsa/raft/machines/kv";
import { MemoryStorage } from "@balsa/raft/testing";
import { assertError, type TestResponse, Trio } from "../support/trio.ts";

let trio: Trio;

before(async () => {
  trio = await Trio.start({ timeoutMs: 20_000, deployment: "trio" });
});

after(() => trio.stop());

function post(path: string, body: unknown): Promise<TestResponse> {
  return trio.call(path, {
    method: "POST",
    body: JSON.stringify(body),
    member: trio.follower,
  });
}

async function joinAt(address: string): Promise<unknown> {
  const { json, status, text } = await post("/join", { address });
  assertEquals(status, 200, text);
  return json !== null && typeof json === "object" && "id" in json && json.id;
}

describe("POST /join", () => {
  it("gives each address one new id, and never the id of a removed member", async () => {
    assertEquals(await joinAt("member-4:1"), 4);
    assertEquals(await joinAt("member-4:1"), 4);
    assertEquals((await post("/members", { remove: [4] })).status, 200);
    const both = ["member-4:1", "member-5:1"].map(joinAt);
    assertEquals((await Promise.all(both)).sort(), [5, 6]);
  });

  it("adds a member that votes only after it has received the log", async () => {
    const address = "member-7:1";
    const id = Number(await joinAt(address));
    const [first] = trio.members;
    assertEquals(first?.group.status().conf.voters, [1, 2, 3]);
    const { text } = await trio.call("/groups", { member: trio.leader });
    assertStringIncludes(text, `${id}],"voters":[1,2,3]`);
    const host = await RaftHost.start({
      log: false,
      deployment: "trio",
      address,
      storage: new MemoryStorage(),
      transport: trio.network.transport(),
      tuning: { tickMs: 10 },
    });
    const machine = new KvMachine();
    const options = { group: 1, id, join: true, machine };
    const group = await host.startGroup(options);
    for await (const event of group.events()) {
      if (event.type !== "membership") continue;
      if (event.conf.voters.includes(id)) break;
    }
    assertError(await post("/join", { address }), 409, "addressInUse");
    assertEquals((await post("/members", { remove: [id] })).status, 200);
    await host.stop();
  });

  it("refuses a server of another deployment, and does not add it", async () => {
    const address = "member-9:1";
    const refused = await post("/join", { address, deployment: "kv" });
    assertError(refused, 409, "wrongDeployment");
    assertStringIncludes(refused.text, "use --deployment trio");
    assert(!(await trio.call("/members")).text.includes(address));
    const { status } = await post("/join", { address, deployment: "trio" });
    assertEquals(status, 200);
    assert((await trio.call("/members")).text.includes(address));
  });

  it("refuses malformed requests", async () => {
    const bodies = [{}, { address: "0.0.0.0:1" }, { address: "a:1", id: 4 }];
    for (const body of bodies) {
      assertError(await post("/join", body), 400, "badRequest");
    }
  });
});
