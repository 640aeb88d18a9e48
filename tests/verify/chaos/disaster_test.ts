/** Recovery from disasters, with real processes. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { fetchBackup, restore, verifyBackup } from "@balsa/raft/recovery";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import { forceNewCluster } from "../../../src/recovery/force/force_new_cluster.ts";
import { verify } from "../../../src/recovery/inspect/verify.ts";
import { type Acknowledged, type Drill, Load, withDrill } from "./drill.ts";

const TRIO = [1, 2, 3] as const;
/** Number of acknowledged writes before the disaster. */
const WRITES = 60;

/** Returns the commands of a log as one searchable string. */
async function commandsIn(directory: string): Promise<string> {
  const texts: string[] = [];
  for await (const { command } of dump(directory, { group: 1 })) {
    if (command !== undefined) texts.push(JSON.stringify(command));
  }
  return texts.join("\n");
}

/** Starts three members. Resolves after the first write. */
async function startTrio(site: Drill) {
  const servers = await Promise.all(
    TRIO.map((id) =>
      site.serve({ id, data: `${id}`, deployment: "kv", members: TRIO })
    ),
  );
  const { status } = await site.request(1, "/kv/first", {
    method: "PUT",
    body: "value of first",
    // The idempotency key lets members retry across a leader change.
    headers: { "idempotency-key": "writer/1" },
  });
  assertEquals(status, 200);
  return servers;
}

describe("Disaster recovery", () => {
  it("rebuilds a cluster from one surviving data directory, keeps the writes and rejects old members", () =>
    withDrill(7, async (site) => {
      const servers = await startTrio(site);
      const load = new Load();
      const writing = TRIO.map((id) => site.write(id, load));
      await load.more(WRITES);
      // After this read, member 3 has all of these writes.
      assertEquals((await site.request(3, "/kv/first")).status, 200);
      await Promise.all(servers.map((server) => server.signal("SIGKILL")));
      load.isOver = true;
      await Promise.all(writing);
      const { acknowledged } = load;
      site.copy("1", "saved");
      site.destroy("1");
      site.destroy("2");

      const survived = await commandsIn(site.path("3"));
      const had = acknowledged.filter(({ key }) => survived.includes(key));
      // Member 3 had all writes up to its read above. Only later writes can be
      // missing.
      assert(had.length > acknowledged.length / 3, `${had.length} survived`);
      const { kept } = await forceNewCluster({
        directory: site.path("3"),
        id: 4,
        deployment: "kv-2",
      });
      assertEquals((await verify(kept)).verdict.type, "opens");
      const deployment = "kv-2";
      // Give the new member the address of member 3, so that old members
      // connect to it.
      const at = { 4: 3 };
      // A stall of the test machine must not trigger an election.
      const started = { deployment, flags: ["--election-timeout", "3s"] };
      await site.serve({ ...started, id: 4, data: "3", at });
      const joining = await Promise.all(
        [5, 6].map((id) => site.serve({ ...started, id, data: `${id}` })),
      );
      const add = [5, 6].map((id) => ({ id, address: site.raft(id) }));
      const body = JSON.stringify({ add });
      // Waits until the member is the leader.
      await site.request(4, "/kv/forced", { method: "PUT", body: "x" });
      const { text } = await site.request(4, "/members", {
        method: "POST",
        body,
      });
      assertEquals(JSON.parse(text).voters, [4, 5, 6], text);
      // A quorum can commit the change before the last member has caught up.
      for (const server of joining) await server.line(/^ready /);
      for (const id of [4, 5, 6]) {
        const items = await site.list(id);
        for (const { key } of had) {
          assertEquals(items.get(key)?.value, `value of ${key}`);
        }
      }
      await refusesTheOld(site);
    }));

  /**
   * Checks that the new cluster refuses an old member, which restarts with a
   * saved copy of its directory.
   */
  async function refusesTheOld(site: Drill): Promise<void> {
    const before = JSON.parse((await site.request(4, "/status")).text);
    const old = { id: 1, data: "saved", members: TRIO };
    // The new cluster rejects an old member that uses the old deployment name.
    site.copy("saved", "saved-2");
    const stale = site.launch({ ...old, data: "saved-2", deployment: "kv" });
    await stale.line(
      /handshake with .* failed: .*wrongDeployment: .* belongs to "kv", .* to "kv-2"/,
      "err",
    );
    await stale.signal("SIGKILL");
    // An old member with the new deployment name cannot open its directory.
    const told = site.launch({ ...old, deployment: "kv-2" });
    const { code, err } = await told.end();
    assertEquals(code, 3);
    assertMatch(err, /belongs to deployment "kv", expected "kv-2"/);
    // The new cluster refuses to add a member with the id of a removed one.
    const body = JSON.stringify({ add: [{ id: 1, address: site.raft(1) }] });
    const init = { method: "POST", body };
    const refused = await site.request(before.leader, "/members", init);
    assertEquals(refused.status, 409);
    assertMatch(refused.text, /removedMember/);
    const after = JSON.parse((await site.request(4, "/status")).text);
    assertEquals([after.term, after.leader], [before.term, before.leader]);
  }

  it("restores a backup taken under load, with all writes up to one revision and no later ones", () =>
    withDrill(7, async (site) => {
      const servers = await startTrio(site);
      const load = new Load();
      const writing = TRIO.map((id) => site.write(id, load));
      await load.more(WRITES / 2);
      const probe = await site.request(2, "/kv/probe", {
        method: "PUT",
        body: "value of probe",
        headers: { "idempotency-key": "writer/2" },
      });
      const { revision: least } = JSON.parse(probe.text);
      const file = site.path("backup");
      const url = `http://${site.http(3)}/backup`;
      const { manifest, digest } = await fetchBackup({ url, file });
      assertEquals([manifest.deployment, manifest.group], ["kv", 1]);
      await load.more(WRITES / 2);
      load.isOver = true;
      await Promise.all(writing);
      const { acknowledged } = load;
      await Promise.all(servers.map((server) => server.signal("SIGKILL")));
      for (const id of TRIO) site.destroy(`${id}`);
      assertEquals((await verifyBackup(file)).digest, digest);

      const members = [4, 5, 6].map((id) => ({ id, address: site.raft(id) }));
      for (const { id } of members) {
        await restore({
          file,
          directory: site.path(`${id}`),
          deployment: "kv-restored",
          id,
          members,
        });
      }
      await Promise.all([4, 5, 6].map((id) =>
        site.serve({
          id,
          data: `${id}`,
          deployment: "kv-restored",
          members: [4, 5, 6],
        })
      ));
      for (const id of [4, 5, 6]) {
        assertEqualsAsOf(await site.list(id), acknowledged, least);
      }
    }));

  /**
   * Checks that the items are exactly the writes up to some revision, which
   * must be at least `least`.
   */
  function assertEqualsAsOf(
    items: Awaited<ReturnType<Drill["list"]>>,
    acknowledged: readonly Acknowledged[],
    least: number,
  ): void {
    const last = Math.max(...[...items.values()].map((it) => it.revision));
    assert(
      last >= least,
      `the backup ends at revision ${last}, expected at least ${least}`,
    );
    assert(
      acknowledged.some(({ revision }) => revision > last),
      "there was no write after the backup",
    );
    // Each write has its own key, so there are as many keys as revisions.
    assertEquals(items.size, last);
    for (const { key, revision } of acknowledged) {
      const found = items.get(key);
      if (revision > last) assertEquals(found, undefined);
      else {
        assertEquals(found, { key, value: `value of ${key}`, revision });
      }
    }
  }
});
