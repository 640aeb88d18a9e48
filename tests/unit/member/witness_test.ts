/** Tests a witness that has none of the code of its two servers. */
import { afterEach, describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { defineMachine } from "@balsa/raft";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { adminApp } from "@balsa/raft/admin";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { call, TOKEN } from "../../support/admin/cluster.ts";
import { until } from "../../support/waiting.ts";

const network = new MemoryNetwork();
const disks = new Map<string, MemoryStorage>();
const running: { stop(): Promise<void> }[] = [];

/** Starts a server with a version of the machine, or else the witness. */
async function start(address: string, version?: number) {
  const storage = disks.get(address)?.attach() ?? new MemoryStorage();
  disks.set(address, storage);
  const machine = version === undefined ? undefined : defineMachine({
    version,
    migrations: version === 3 ? { 3: {} } : {},
    state: { total: 0 },
    commands: { increment: { run: (state) => ++state.total } },
  })();
  const member = await startCustomMember({
    address,
    members: ["a:1", "b:1", { address: "w:1", role: "witness" }],
    machine,
    storage,
    transport: network.transport(),
    tuning: { tickMs: 10, stateCheckMs: 20 },
    limits: { timeoutMs: 60_000 },
    log: false,
  });
  running.push(member);
  await member.ready;
  return member;
}

function startAll() {
  return Promise.all([start("a:1", 2), start("b:1", 2), start("w:1")]);
}

describe("A witness without a machine", () => {
  afterEach(async () => {
    await Promise.all(running.splice(0).map((member) => member.stop()));
    disks.clear();
  });

  it("does not hold back a rolling upgrade", async () => {
    const [first, second, witness] = await startAll();
    await first.stop();
    assertEquals(await second.commands.increment(), 1);
    const upgraded = await start("a:1", 3);
    await upgraded.barrier();
    await second.stop();
    await start("b:1", 3);
    assertEquals(await upgraded.commands.increment(), 2);
    await until(() => upgraded.status().versions?.stored === 3);
    await until(() => upgraded.explain().reasons.length === 0);
    assertEquals(upgraded.status().members.at(-1)?.version, null);
    assertEquals(witness.status().stopped, null);
  });

  it("is included in the restart plan while running, even without an admin app", async () => {
    const [first, second, witness] = await startAll();
    const app = adminApp(first, { token: TOKEN, timeoutMs: 500 });
    adminApp(second, { token: TOKEN });
    const untilReason = (expected: string | null) =>
      until(async () => {
        const { json } = await call(app, "GET /restart-plan");
        return json.members?.at(-1).reason === expected;
      });
    await untilReason(null);
    const own = adminApp(witness, { token: TOKEN });
    for (const path of ["status", "explain", "metrics"]) {
      assert((await call(own, `GET /${path}`)).status === 200, path);
    }
    await witness.stop();
    await untilReason("member 3 is not ready");
  });
});
