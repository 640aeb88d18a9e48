/** Tests that `POST /purge` confirms only when nothing can bring data back. */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import {
  assertRefused,
  call,
  InMemoryCluster,
  TOKEN,
} from "../../support/admin/cluster.ts";
import {
  addressOf,
  type Hosts,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { Journal } from "../../support/host/machines.ts";
import { present } from "../../support/present.ts";
import { sleep, until } from "../../support/waiting.ts";

function recordRewrites({ disks }: Hosts, ids: number[]): void {
  for (const [id, disk] of disks) {
    disk.purge = () => Promise.resolve(void ids.push(id));
  }
}

it("a purge visits a member that is added meanwhile", async () => {
  const cluster = await new InMemoryCluster().start(3);
  try {
    const { app, member, storage } = cluster.at(1);
    const host = await cluster.startHost(4);
    adminApp(host, { token: TOKEN });
    const options = { group: 1, id: 4, join: true, machine: new Journal() };
    const added = await host.startGroup(options);
    // Any member can report the new one, which refuses until it knows its peers.
    const untilJoined = async () => {
      await until(() => added.status().members.length === 4);
    };
    for (const id of [2, 3]) cluster.at(id).storage.purge = untilJoined;
    storage.purge = async () => {
      const add = [{ id: 4, address: host.address, role: "learner" }] as const;
      await member.changeMembership({ add });
      await untilJoined();
    };
    const { json } = await call(app, "POST /purge");
    assertEquals(json, { members: [1, 2, 3, 4] });
    assert(added.status().snapshotIndex > 0);
  } finally {
    await cluster.stop();
  }
});

it("a purge names a member that restarts meanwhile", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
    const reached = Promise.withResolvers<void>();
    present(hosts.disks.get(3)).purge = () => {
      reached.resolve();
      return new Promise(() => {});
    };
    const purged = call(present(app), "POST /purge");
    await reached.promise;
    // Like a crash, this sends no response.
    hosts.network.block(addressOf(3), addressOf(1));
    await present(all[2]).host.stop();
    hosts.network.heal();
    adminApp((await hosts.start(3)).host, { token: TOKEN });
    assertStringIncludes(
      (await purged).text,
      "member 3 has not confirmed (The purge was interrupted)",
    );
  }));

it("the last step purges a member that has restarted", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
    const run = async (step: string) => {
      const { json } = await call(present(app), "POST /purge", { step });
      assertEquals(json, { members: [1, 2, 3] });
    };
    const rewritten: number[] = [];
    recordRewrites(hosts, rewritten);
    await run("prepare");
    assertEquals(rewritten, []);
    const { snapshotIndex } = present(all[2]).catalog.member.status();
    await present(all[2]).host.stop();
    const { catalog, host } = await hosts.start(3);
    adminApp(host, { token: TOKEN });
    recordRewrites(hosts, rewritten);
    await run("finish");
    assertEquals(rewritten.sort(), [1, 2, 3]);
    assert(catalog.member.status().snapshotIndex > snapshotIndex);
    // The preparation is used up.
    await run("finish");
    assertEquals(rewritten.sort(), [1, 1, 2, 2, 3, 3]);
  }));

for (const moment of ["before", "during"]) {
  it(`the last step outlasts hosts that fall silent ${moment} their rewrite`, () =>
    withHosts(3, async (hosts) => {
      const all = await hosts.startAll();
      const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
      const run = (step: string) => call(present(app), "POST /purge", { step });
      const cut = () => {
        for (const from of [1, 2, 3]) {
          for (const to of [1, 2, 3].filter((id) => id !== from)) {
            hosts.network.block(addressOf(from), addressOf(to));
          }
        }
      };
      await run("prepare");
      const rewritten: number[] = [];
      for (const [id, disk] of hosts.disks) {
        disk.purge = async () => {
          await sleep(100);
          if (rewritten.push(id) === 1) cut();
          await sleep(100);
        };
      }
      if (moment === "before") cut();
      const finished = run("finish");
      await sleep(30_000);
      hosts.network.heal();
      assertEquals((await finished).json, { members: [1, 2, 3] });
      assertEquals(rewritten.sort(), [1, 2, 3]);
    }));
}

it("a failed first step purges the members that have confirmed it", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
    const rewritten: number[] = [];
    recordRewrites(hosts, rewritten);
    await Promise.all(all.map(({ catalog }) => catalog.member.barrier()));
    await present(all[2]).host.stop();
    const body = { step: "prepare" };
    const refused = await call(present(app), "POST /purge", body);
    assertRefused(refused, 503, "notPurged");
    assertEquals(rewritten.sort(), [1, 2], refused.text);
  }));

it("a purge fails while a host still stores a deleted group", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll();
    const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
    const { group } = await all[0].catalog.create("gone");
    await until(() => all.every(({ host }) => host.groups().includes(group)));
    const disk = present(hosts.disks.get(2));
    const destroy = disk.destroyGroup.bind(disk);
    const gate = Promise.withResolvers<void>();
    disk.destroyGroup = (id) => gate.promise.then(() => destroy(id));
    try {
      await all[0].catalog.delete("gone");
      const refused = await call(present(app), "POST /purge");
      assertRefused(refused, 503, "notPurged");
      assertStringIncludes(refused.text, "member 2 has not confirmed");
    } finally {
      gate.resolve();
    }
    assertEquals((await call(present(app), "POST /purge")).status, 200);
  }));

it("a purge reaches the witness of a quiesced group", () =>
  withHosts(3, async (hosts) => {
    const all = await hosts.startAll(() => WITH_WITNESS);
    const [app] = all.map(({ host }) => adminApp(host, { token: TOKEN }));
    const idle = await all[0].catalog.create("idle");
    await until(() => idle.status().quiesced);
    for (const path of ["", `/groups/number:${idle.group}`]) {
      const { json } = await call(present(app), `POST ${path}/purge`);
      assertEquals(json, { members: [1, 2, 3] });
    }
    for (const { host } of all) {
      const { firstIndex, snapshotIndex } = present(host.member(idle.group))
        .status();
      assertEquals(firstIndex, snapshotIndex + 1);
    }
  }));
