/** Tests how `restore` finds the members of the new cluster. */
import { assertEquals } from "@std/assert";
import { existsSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { describe, it } from "node:test";
import { KvMachine } from "@balsa/raft/machines/kv";
import { startMember } from "@balsa/raft/member";
import { balsa, type Ran } from "../../support/cli/run.ts";
import { assertMentions } from "../../support/messages.ts";
import { freePorts } from "../../support/ports.ts";
import {
  fill,
  initialMembers,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";

/** Writes the file `backup`, which has the key `a0`. */
async function backUp(site: Site): Promise<void> {
  const old = await site.start("old", "old", {
    id: 1,
    members: initialMembers(1),
  });
  await fill(old.group, "a", 1);
  await writeFile(site.path("backup"), (await old.group.backup()).chunks());
  await site.stop(old);
}

function restore(site: Site, name: string, flags: string): Promise<Ran> {
  const target = ["--data", site.path(name), "--deployment", "new"];
  return balsa("restore", site.path("backup"), ...target, ...flags.split(" "));
}

describe("balsa restore", () => {
  it("creates data directories from which members start without explicit ids", () =>
    withSite(async (site) => {
      await backUp(site);
      const sorted = (await freePorts(3)).map((port) => `127.0.0.1:${port}`)
        .sort();
      const members = sorted.toReversed();
      for (const [at, address] of sorted.entries()) {
        const flags = `--members ${members.join()} --address ${address}`;
        const { code, err } = await restore(site, `${at}`, flags);
        assertEquals(code, 0, err);
      }
      const started = await Promise.all(
        sorted.map((address, at) =>
          startMember({
            address,
            members,
            deployment: "new",
            log: false,
            directory: site.path(`${at}`),
            machine: new KvMachine(),
          })
        ),
      );
      try {
        assertEquals(started.map(({ id }) => id), [1, 2, 3]);
        for (const member of started) {
          const query = { type: "get", key: "a0" } as const;
          const found = await member.read(query, { timeoutMs: 60_000 });
          assertEquals(found.type === "get" && found.item?.key, "a0");
        }
      } finally {
        await Promise.all(started.map((member) => member.stop()));
      }
    }));

  it("finds this member by its id or its address", () =>
    withSite(async (site) => {
      await backUp(site);
      const cases = [
        ["--address a:1", "member 1 at a:1, voters 1"],
        ["--address a:1 --id 4", "member 4 at a:1, voters 4"],
        ["--members 5=a:1,4=b:1 --id 4", "member 4 at b:1, voters 4,5"],
        ["--members 5=a:1,4=b:1 --address a:1", "member 5 at a:1, voters 4,5"],
      ] as const;
      for (const [at, [flags, result]] of cases.entries()) {
        assertMentions((await restore(site, `${at}`, flags)).out, result);
      }
    }));

  it("creates nothing unless the flags identify exactly one listed member", () =>
    withSite(async (site) => {
      await backUp(site);
      const cases = [
        ["--members a:1,b:1", "--address is missing"],
        ["--members a:1,b:1 --address c:1", "1=a:1, 2=b:1"],
        ["--members a:1,b:1 --address a:1 --id 2", "2=a:1"],
        ["--members a:1,a:1 --address a:1", "lists an address more than once"],
        ["--members a:1,2=b:1 --address a:1", "ID=HOST:PORT"],
        ["--members 1=a:1,1=b:1 --address a:1", "distinct"],
      ] as const;
      for (const [flags, fact] of cases) {
        const { code, err } = await restore(site, "new", flags);
        assertEquals([code, existsSync(site.path("new"))], [2, false]);
        assertMentions(err, fact);
      }
    }));
});
