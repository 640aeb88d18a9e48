import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import {
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { RaftError } from "@balsa/raft";
import { WalStorage } from "@balsa/raft/storage/wal";
import { BALSA } from "../../../src/cli/commands.ts";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import {
  hostRecordEntry,
  TOMBSTONE_GROUP,
} from "../../../src/codec/host_records.ts";
import { dump } from "../../../src/recovery/inspect/dump.ts";
import { repair } from "../../../src/recovery/repair/repair.ts";
import { balsa, runAs } from "../../support/cli/run.ts";
import {
  CONF,
  ENTRY_COUNT,
  entryAt,
  flip,
  keepSnapshot,
  makeLog,
  openLog,
} from "../../support/recovery/logs.ts";
import {
  fingerprint,
  initialMembers,
  type Site,
  withSite,
} from "../../support/recovery/support.ts";
import { waitForIdle } from "../../support/storage/wal/steps.ts";

async function logOn(site: Site): Promise<string> {
  const directory = site.path("log");
  await (await makeLog(directory)).close();
  return directory;
}

/**
 * Returns the path of the third segment, which is neither the first nor the
 * last.
 */
function middleOf(directory: string): string {
  const names = readdirSync(directory).filter((it) => it.endsWith(".wal"));
  return join(directory, names.sort()[2] ?? "");
}

describe("balsa", () => {
  it("rejects empty arguments, because an empty path means the working directory", async () => {
    const wrong: readonly (readonly string[])[] = [
      ["inspect", ""],
      ["repair", "", "--yes"],
      ["force-new-cluster", "a", "--id", "2", "--other", ""],
      ["restore", "f", "--id", "1", "--address", "a:1", "--data", ""],
    ];
    for (const args of wrong) {
      const { code, err } = await balsa(...args);
      assertEquals(code, 2, args.join(" "));
      assertMatch(err, /^Cannot .* is empty/);
    }
  });

  it("rejects invalid addresses", async () => {
    const force = ["force-new-cluster", "a", "--id", "2"];
    const restore = ["restore", "f", "--data", "d", "--id", "1"];
    for (
      const address of ["a", "a:", ":1", "a:0", "a:65536", "a b:1", "a:1x"]
    ) {
      const lines = [
        [...force, "--deployment", "x", "--address", address],
        [...restore, "--deployment", "x", "--address", address],
        [...restore, "--deployment", "x", "--members", `1=${address}`],
      ];
      for (const args of lines) {
        const { code, err } = await balsa(...args);
        assertEquals(code, 2, args.join(" "));
        assertMatch(err, /^Cannot use --(address|members): .*HOST:PORT/);
      }
    }
  });

  it("prints errors as JSON with --json", () =>
    withSite(async (site) => {
      const log = await logOn(site);
      const spoilt = site.path("spoilt");
      site.copy("log", "spoilt");
      flip(join(spoilt, "identity"), 3);
      writeFileSync(site.path("file"), "no backup");
      const wanted: readonly (readonly [string, number, ...string[]])[] = [
        ["usage", 2, "unpack"],
        ["usage", 2, "backup", "-", "--endpoint", "127.0.0.1:1"],
        ["usage", 2, "inspect"],
        ["usage", 2, "inspect", log, "--colour"],
        ["usage", 2, "inspect", site.path("none")],
        ["usage", 2, "dump", log, "--group", "9"],
        ["corrupt", 1, "inspect", spoilt],
        ["corrupt", 1, "verify-backup", site.path("file")],
        [
          "unreachable",
          1,
          "backup",
          site.path("new"),
          "--endpoint",
          "127.0.0.1:1",
        ],
        [
          "refused",
          3,
          "force-new-cluster",
          log,
          "--id=7",
          "--deployment=orders",
        ],
      ];
      for (const [name, wantedCode, ...args] of wanted) {
        const { code, err, out } = await balsa(...args, "--json");
        const { error } = JSON.parse(err);
        assertEquals(error.code, name, args.join(" "));
        assertEquals([code, out], [wantedCode, ""]);
        assertMatch(error.message, /^Cannot /);
      }
    }));

  it("exits with 2 if there is no data directory", () =>
    withSite(async (site) => {
      for (const name of ["inspect", "verify", "repair"]) {
        const { code, err } = await balsa(name, site.path("none"));
        assertEquals(code, 2);
        assertMatch(err, /Cannot use ".*" as a data directory: /);
        assert(!existsSync(site.path("none")));
      }
    }));
});

describe("balsa inspect", () => {
  it("prints groups, terms, log ranges and members", () =>
    withSite(async (site) => {
      const { code, out } = await balsa("inspect", await logOn(site));
      assertEquals(code, 0);
      assertMatch(out, /deployment "orders"/);
      assertMatch(out, /group 2, member 1\n {2}term 2, vote 1, commit 99/);
      assertMatch(out, /log 1 to 100 of term 2\n {4}term 1 from 1/);
      assertMatch(out, /voters 1=a:1,2=b:1/);
      const json = await balsa("inspect", site.path("log"), "--json");
      assertEquals(JSON.parse(json.out).groups.length, 2);
    }));
});

describe("balsa verify", () => {
  it("exits with 0 for an intact directory and with 1 for a damaged one", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      const sound = await balsa("verify", directory);
      assertEquals([sound.code, sound.err], [0, ""]);
      assertMatch(sound.out, /200 entries.*\nno damage found$/);
      // This damages the checkpoint of the segment. The log still opens,
      // because the segment has an index file.
      flip(middleOf(directory), 300);
      const damaged = await balsa("verify", directory);
      assertEquals(damaged.code, 1);
      assertMatch(damaged.out, /^damage .*0003\.wal:\d+: /);
      assertMatch(damaged.out, /opens, but some data cannot be read$/);
      flip(join(directory, "identity"), 20);
      const lost = await balsa("verify", directory);
      assertEquals(lost.code, 1);
      assertMatch(lost.out, /the directory does not open: corrupt: /);
    }));

  it("names the groups that do not start", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      const path = middleOf(directory);
      const content = Buffer.from(readFileSync(path));
      const count = { length: ENTRY_COUNT };
      // The data of an older entry could also be in an entry of group 1.
      const entry = Array.from(count, (_, i) => entryAt(2, i + 1))
        .findLast((it) =>
          it.type === "command" && content.indexOf(it.data) >= 0
        );
      assert(entry?.type === "command");
      flip(path, content.indexOf(entry.data));
      const { code, out } = await balsa("verify", directory);
      assertEquals(code, 1);
      assertMatch(out, /^damage .*: group 2 does not start: Cannot read /m);
      assert(!out.includes("group 1 does not start"));
      assertMatch(out, /opens, but some data cannot be read$/);
    }));
});

describe("Progress bar", () => {
  it("shows the progress of a command and disappears at the end", () =>
    withSite(async (site) => {
      const drawn: string[] = [];
      const args = ["verify", await logOn(site), "--json"];
      const { out } = await runAs(BALSA, args, {
        bar: (text) => void drawn.push(text),
      });
      assertMatch(drawn[0] ?? "", /^verify \[#*\.*\] \d+ % .*\/s$/);
      assertEquals(drawn.at(-1), "");
      assertEquals(JSON.parse(out).problems, []);
    }));
});

describe("balsa dump", () => {
  it("prints commands as JSON, and decodes bytes that contain text", () =>
    withSite(async (site) => {
      const options = { id: 1, members: initialMembers(1) };
      const member = await site.start("member", "orders", options);
      const text = new TextEncoder().encode("grün\n");
      await member.group.propose({ type: "put", key: "a", value: text });
      const value = new Uint8Array([0, 255]);
      await member.group.session("shop")
        .propose({ type: "put", key: "b", value }, { sequence: 4 });
      await site.stop(member);
      const { out } = await balsa("dump", site.path("member"), "--group", "1");
      const puts = out.split("\n").map((line) => JSON.parse(line))
        .filter(({ command }) => command !== undefined)
        .map(({ command, session }) => [command, session]);
      assertEquals(puts, [
        [{ type: "put", key: "a", value: { utf8: "grün\n" } }, undefined],
        [
          { type: "put", key: "b", value: { base64: "AP8=" } },
          { client: "shop", sequence: 4 },
        ],
      ]);
    }));

  it("prints maps and sets as arrays, and keeps ill-formed text", () =>
    withSite(async (site) => {
      const directory = site.path("log");
      const storage = new WalStorage({ directory, flush: "none" });
      await storage.open({ deployment: "orders" });
      const data = encodeCbor([new Map([[1n, new Set(["\ud800", "\ufeff"])]])]);
      await storage.write([{
        group: 1,
        create: { id: 1, snapshot: { index: 0, term: 0, conf: CONF } },
        entries: [{ type: "command", term: 1, index: 1, data }],
      }]);
      await storage.close();
      const { out } = await balsa("dump", directory, "--group", "1");
      assertEquals(JSON.parse(out).command, [["1n", ["\ud800", "\ufeff"]]]);
    }));

  it("prints the requested entries, one per line", () =>
    withSite(async (site) => {
      const range = ["--from", "49", "--to", "51"];
      const directory = await logOn(site);
      const { out } = await balsa("dump", directory, "--group", "2", ...range);
      const lines = out.split("\n").map((line) => JSON.parse(line));
      assertEquals(lines.map(({ index }) => index), [49, 50, 51]);
      assertEquals(lines.map(({ term }) => term), [1, 1, 2]);
      const all = await balsa("dump", directory, "--group", "1");
      assertEquals(all.out.split("\n").length, ENTRY_COUNT);
      const none = await balsa("dump", directory, "--group", "7");
      assertEquals(none.code, 2);
      assertMatch(none.err, /no group 7, only groups 1, 2/);
    }));
});

describe("dump", () => {
  const MiB = 1 << 20;

  /**
   * Dumps the log of a running member. After the first entry, calls `change`
   * and lets the member delete the files that contain the entries.
   */
  async function dumpDuring(
    site: Site,
    change: (storage: WalStorage) => Promise<void>,
  ): Promise<number[]> {
    const directory = site.path("log");
    const options = { segmentBytes: 2 * MiB, flush: "none" } as const;
    const storage = new WalStorage({ directory, ...options });
    await storage.open({ deployment: "orders" });
    const write = async (group: number, term: number, index: number) => {
      const data = new Uint8Array(MiB);
      const entry = { type: "command", term, index, data } as const;
      await storage.write([{ group, entries: [entry] }]);
    };
    const snapshot = { index: 0, term: 0, conf: CONF };
    for (const group of [1, 2]) {
      const create = { id: 1, snapshot };
      await storage.write([{ group, create, entries: [] }]);
    }
    for (let index = 1; index <= 6; index++) await write(1, 1, index);
    // The tool copies the newest segments, so fill these with another group.
    for (let term = 1; term <= 6; term++) await write(2, term, 1);
    const found: number[] = [];
    try {
      for await (const { index } of dump(directory, { group: 1 })) {
        found.push(index);
        if (index > 1) continue;
        await change(storage);
        const last = join(directory, "0000000000000006.wal");
        for (let term = 7; existsSync(last); term++) {
          await write(2, term, 1);
          await waitForIdle();
        }
      }
    } finally {
      await storage.close();
    }
    return found;
  }

  it("continues if the member moves the next entries to another file", () =>
    withSite(async (site) => {
      const found = await dumpDuring(site, () => Promise.resolve());
      assertEquals(found, [1, 2, 3, 4, 5, 6]);
    }));

  it("reports that the member has compacted the next entry", () =>
    withSite(async (site) => {
      const dumping = dumpDuring(site, async (storage) => {
        await keepSnapshot(storage, 1, 6);
        await storage.compact(1, 6);
      });
      const error = await assertRejects(() => dumping, RaftError);
      assertEquals(error.code, "compacted");
    }));
});

describe("balsa repair", () => {
  it("changes nothing without --yes and prints its plan", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      flip(middleOf(directory), 2_000);
      const before = fingerprint(site.directory);
      const asked = await balsa("repair", directory);
      assertEquals(asked.code, 3);
      assertMatch(
        asked.out,
        /would drop unreadable data: .*0003\.wal/,
      );
      assertMatch(asked.out, /would keep group 1, member 1.* entry \d+/);
      assertMatch(asked.out, /may exist on members 2/);
      assertMatch(
        asked.out,
        /Nothing was changed.*--yes/,
      );
      assertEquals(fingerprint(site.directory), before);
      const done = await balsa("repair", directory, "--yes");
      assertEquals(done.code, 0);
      assertMatch(done.out, /damaged log is now .*before-repair-/);
      assertEquals((await balsa("verify", directory)).code, 0);
      const again = await balsa("repair", directory, "--yes");
      assertEquals(again.code, 0);
      assertMatch(again.out, /nothing to repair/);
    }));

  it("warns if records of destroyed members are lost", () =>
    withSite(async (site) => {
      const record = async (directory: string) => {
        const create = { id: 1, snapshot: { index: 0, term: 0, conf: CONF } };
        const entries = [hostRecordEntry(1, { group: 7, id: 3 })];
        const storage = await openLog(directory);
        await storage.write([{ group: TOMBSTONE_GROUP, create, entries }]);
        await storage.close();
      };
      // The end of the record: its length, then the CBOR array [7, 3].
      const lost = Buffer.from([3, 0, 0, 0, 0x82, 7, 3]);
      const early = site.path("early");
      await record(early);
      await (await makeLog(early)).close();
      rmSync(middleOf(early));
      const late = await logOn(site);
      await record(late);
      const last = readdirSync(late).filter((name) => name.endsWith(".wal"))
        .map((name) => join(late, name)).sort()
        .findLast((file) => readFileSync(file).includes(lost)) ?? "";
      flip(last, readFileSync(last).indexOf(lost));
      const cases = [
        [
          early,
          /keep the intact records of destroyed members: 1\n.*refuse/,
        ],
        [late, /lose all records of destroyed members\n.*refuse/],
      ] as const;
      for (const [directory, shown] of cases) {
        assertMatch((await balsa("repair", directory)).out, shown);
      }
    }));

  it("finishes with --yes after being killed while it moved the files", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      flip(middleOf(directory), 2_000);
      const { kept } = await repair(directory);
      const incoming = kept.replace("before-", "incoming-");
      mkdirSync(incoming);
      renameSync(join(directory, "identity"), join(incoming, "identity"));
      const asked = await balsa("repair", directory);
      assertEquals(asked.code, 3);
      assertMatch(asked.err, /was interrupted/);
      assert(existsSync(incoming));
      const { code, err } = await balsa("repair", directory, "--yes");
      assertEquals([code, err], [0, ""]);
      assertEquals((await balsa("verify", directory)).code, 0);
    }));

  it("exits with 3 for a directory in use", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      const storage = await openLog(directory);
      const { code, err } = await balsa("repair", directory, "--yes");
      assertEquals(code, 3);
      assertMatch(err, /process \d+ is using/);
      await storage.close();
    }));
});

describe("balsa force-new-cluster", () => {
  it("changes nothing without --yes and prints its plan", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      const before = fingerprint(site.directory);
      const flags = ["--id", "7", "--deployment", "orders-2"];
      const asked = await balsa("force-new-cluster", directory, ...flags);
      assertEquals(asked.code, 3, asked.err);
      assertMatch(asked.out, /"orders" ends, "orders-2" starts/);
      assertMatch(
        asked.out,
        /member 1 .*member 7 at a:1/,
      );
      assertMatch(asked.out, /entries of groups 1, 2 may never/);
      assertMatch(asked.out, /members 1,2 are refused permanently/);
      assertEquals(fingerprint(site.directory), before);
      const [, more = ""] = /To apply the plan, add (.*)/.exec(asked.out) ?? [];
      const args = [directory, ...flags, ...more.split(" ")];
      const done = await balsa("force-new-cluster", ...args);
      assertEquals(done.code, 0, done.err);
      assertMatch(
        done.out,
        /start member 7 at a:1 with deployment "orders-2" and the join option$/,
      );
      const { out } = await balsa("inspect", directory);
      assertMatch(out, /group 2, member 7/);
      const again = await balsa("force-new-cluster", ...args);
      assertEquals(again.code, 3);
      assertMatch(again.err, /already recovered as "orders-2"/);
    }));

  it("applies no plan that is incomplete, or for another storage", () =>
    withSite(async (site) => {
      const directory = await logOn(site);
      const before = fingerprint(directory);
      const wrong = [
        [2, /--yes needs --storage-id/],
        [3, /is meant for storage 0+,/, "--storage-id", "0".repeat(32)],
        [2, /--group and --as-group/, "--group", "1"],
      ] as const;
      for (const [wanted, reason, ...more] of wrong) {
        const { code, err } = await balsa(
          ...["force-new-cluster", directory, "--id=7", "--deployment=new"],
          ...["--yes", ...more],
        );
        assertEquals(code, wanted);
        assertMatch(err, reason);
      }
      assertEquals(fingerprint(directory), before);
    }));
});

describe("balsa verify-backup", () => {
  it("exits with 1 for a damaged file and with 2 for a missing file", () =>
    withSite(async (site) => {
      writeFileSync(site.path("file"), "this is not the backup you look for");
      const damaged = await balsa("verify-backup", site.path("file"));
      assertEquals(damaged.code, 1);
      assertMatch(
        damaged.err,
        /^Cannot read the backup ".+file": it is not a Balsa backup/,
      );
      const none = await balsa("verify-backup", site.path("none"));
      assertEquals(none.code, 2);
    }));
});
