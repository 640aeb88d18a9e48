import { assert, assertEquals, assertRejects } from "@std/assert";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { isRaftError } from "@balsa/raft";
import { scheduleBackups } from "@balsa/raft/admin";
import { KvMachine } from "@balsa/raft/machines/kv";
import { WalStorage } from "@balsa/raft/storage/wal";
import { restore } from "@balsa/raft/recovery";
import { MemoryStorage } from "@balsa/raft/testing";
import {
  addressOf,
  has,
  type KvGroup,
  put,
  untilMembers,
  WITH_WITNESS,
  withHosts,
} from "../../support/catalog/hosts.ts";
import { present } from "../../support/present.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { sleep, until } from "../../support/waiting.ts";

function nextEvent(group: KvGroup, after?: string) {
  return group.watch({ after })[Symbol.asyncIterator]().next();
}

it("a restored catalog's groups have new histories, and regain their witness", () =>
  withHosts(3, async (hosts) => {
    const old = await hosts.startAll(() => WITH_WITNESS);
    const lost = await old[0].catalog.create("a");
    const [event] = await Promise.all([nextEvent(lost), put(lost, "kept")]);
    const to = temporaryDirectory();
    for (const { catalog } of old) {
      void scheduleBackups(catalog, { to, everyMs: 1_000 });
    }
    const find = () => readdirSync(to).find((it) => it.endsWith(".backup"));
    await until(() => find() !== undefined);
    await hosts.stop();
    hosts.disks.clear();

    const [file, deployment] = [join(to, present(find())), "restored"];
    const members = [1, 2].map((id) => ({ id, address: addressOf(id) }));
    const witness = { id: 3, address: addressOf(3), role: "witness" };
    const start = async (id: number) => {
      const directory = join(to, `${id}`);
      const options = { file, directory, deployment, id };
      await assertRejects(
        () => restore({ ...options, members: [...members, witness] }),
        Error,
        "witness",
      );
      await restore({ ...options, members });
      const storage = new WalStorage({ directory, flush: "none" });
      return hosts.start(id, {
        ...WITH_WITNESS,
        host: { deployment, storage },
      });
    };
    const [{ catalog }, second] = await Promise.all([
      start(1),
      start(2),
      hosts.start(3, { ...WITH_WITNESS, host: { deployment } }),
    ]);
    const group = present(await catalog.open("a"));
    const gap = await assertRejects(() => nextEvent(group, event.value.cursor));
    assert(isRaftError(gap, "compacted"));
    await untilMembers(group, [1, 2, 3]);
    await put(group, "new");
    await second.host.stop();
    assertEquals(await has(group, "kept"), true);
  }, { realIo: true }));

it("a group that a newer release restores keeps the version of the older hosts", () =>
  withHosts(3, async (hosts) => {
    // On a slow disk, the copy leads for several ticks before it adds the others.
    const storage = new MemoryStorage();
    const write = storage.write.bind(storage);
    storage.write = (...args) => sleep(30).then(() => write(...args));
    const [{ catalog }] = await hosts.startAll((id) => ({
      host: id === 1 ? { storage } : {},
      newMachine: () =>
        Object.assign(new KvMachine(), { commandVersion: id === 1 ? 2 : 1 }),
    }));
    const original = await catalog.create("a");
    await put(original, "kept");
    const copy = await catalog.create("b", { backup: await original.backup() });
    await untilMembers(copy, [1, 2, 3]);
    assertEquals(
      copy.status().versions?.stored,
      original.status().versions?.stored,
    );
  }));

it("a backup is refused while a host's release is too old to read it", () =>
  withHosts(3, async (hosts) => {
    const newMachine = () =>
      Object.assign(new KvMachine(), { commandVersion: 2 });
    const [{ catalog }, , third] = await hosts.startAll(() => ({ newMachine }));
    const original = await catalog.create("a");
    await until(() => original.status().versions?.stored === 2);
    await put(original, "kept");
    await present(third).host.stop();
    await (await hosts.start(3)).catalog.ready;
    const backup = await original.backup();
    await assertRejects(
      () => catalog.create("b", { backup }),
      Error,
      "member 3 runs version 1",
    );
  }));
