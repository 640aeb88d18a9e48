/** Browses a table by an index, with `balsa data` and the admin API. */
import { assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { assertRefused, call } from "../../support/admin/cluster.ts";
import { listJson, operate } from "../../support/cli/operator.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import {
  type Mail,
  newLetters,
  newMails,
} from "../../support/machines/define/mails.ts";

type Cluster = Awaited<ReturnType<typeof startTestCluster<typeof newMails>>>;
type Member = Parameters<typeof operate>[0];

/** Mail `n` has the key `["a", n]`, or `["b", n]` if `n` is odd. */
function withMails(
  mails: Partial<Mail>[],
  test: (cluster: Cluster) => Promise<void>,
  size = 1,
): Promise<void> {
  return withVirtualTime(async () => {
    await using cluster = await startTestCluster(newMails, { size });
    await cluster.member(1).commands.put(mails.map((mail, at) => [
      [at % 2 === 0 ? "a" : "b", at],
      { to: "", isSent: false, ...mail },
    ]));
    await test(cluster);
  }, { realIo: true });
}

/** Returns the numbers of the mails. */
async function find(member: Member, index: string, prefix = "") {
  const args = ["data", "mails", "--index", index, "--prefix", prefix];
  return (await listJson(member, ...args)).map(({ key }) => key[1]);
}

/** Asks the admin API for a page. The query starts with the index's name. */
function getPage(cluster: Cluster, query: string) {
  const app = adminApp(cluster.member(1), { insecure: true });
  return call(app, `GET /data/rows?table=mails&index=${query}`);
}

describe("balsa data --index", () => {
  it("filters by first values of every type", () =>
    withMails([
      { to: "true", isSent: true, sentAt: new Date(9) },
      { to: "12", isSent: true, sentAt: new Date(5) },
      { to: "123" },
      { to: "\ud800" },
      { to: "[a, b]", sentAt: new Date(10) },
      { to: "Ada Lovelace", sentAt: new Date(11) },
    ], async (cluster) => {
      const member = cluster.member(1);
      const cases: [index: string, prefix: string, found: number[]][] = [
        ["byTo", "", [1, 2, 5, 4, 0, 3]],
        ["byTo", "12", [1]],
        ["byTo", '"12"', [1]],
        ["byTo", "true", [0]],
        ["byTo", '"\\ud800"', [3]],
        ["bySent", "a", [2, 4, 0]],
        ["bySent", '["b",true]', [1]],
        ["bySent", "[b, true]", [1]],
        ["bySent", ' [ "b" , false ] ', [3, 5]],
        ["bySent", "a, true", [0]],
        ["bySent", "[c, true]", []],
        ["byTo", "[a, b]", [4]],
        ["byTo", '[ "[a, b]" ]', [4]],
        ["byTo", "[Ada Lovelace]", [5]],
        ["byFlag", "false", [2, 4, 3, 5]],
        ["byTime", "[]", [2, 3, 1, 0, 4, 5]],
        ["byTime", "null", [2, 3]],
        ["byTime", "5", [1]],
        ["byTime", '{"$date":"1970-01-01T00:00:00.009Z"}', [0]],
      ];
      for (const [index, prefix, found] of cases) {
        assertEquals(await find(member, index, prefix), found, prefix);
      }
      const args = ["data", "mails", "--prefix", "[b, 3]"];
      const rows = await listJson(member, ...args);
      assertEquals(rows.map(({ key }) => key), [["b", 3]]);
      assertMatch(await operate(member, "data"), /mails +6 +.*byTo.*bySent/);
    }));

  it("lists every row of an index that spans several pages once", () =>
    withMails(Array(1_100).fill({}), async (cluster) => {
      const numbers = await find(cluster.member(1), "byTo");
      assertEquals(numbers.sort((a, b) => a - b), [...Array(1_100).keys()]);
    }));

  it("limits a page to 500 rows", () =>
    withMails(Array(550).fill({}), async (cluster) => {
      const { json } = await getPage(cluster, "byTo&limit=999");
      assertEquals([json.rows.length, json.remaining], [500, 50]);
    }));

  it("limits a page by the size of its rows, not of their index entries", () =>
    withMails(Array(2).fill({ text: "x".repeat(100_000) }), async (cluster) => {
      const { json } = await getPage(cluster, "byTo");
      assertEquals([json.rows.length, json.remaining], [1, 1]);
    }));

  it("continues among equal values after a page's last row is deleted", () =>
    withMails(Array(8).fill({}), async (cluster) => {
      const { json } = await getPage(cluster, "bySent&prefix=a&limit=2");
      const { etag, key } = json.rows.at(-1);
      const repair = { action: "delete", table: "mails", key, etag };
      const app = adminApp(cluster.member(1), { insecure: true });
      assertEquals((await call(app, "POST /data/repair", repair)).status, 200);

      const rest = await getPage(cluster, `bySent&prefix=a&after=${json.next}`);
      const keys = rest.json.rows.map((row: { key: unknown }) => row.key);
      assertEquals([keys, rest.json.next], [[["a", 4], ["a", 6]], undefined]);
    }));

  it("refuses a cursor that is damaged, or from another index or prefix", () =>
    withMails(Array(8).fill({}), async (cluster) => {
      const { next } = (await getPage(cluster, "bySent&prefix=a&limit=2")).json;
      for (
        const query of [
          `bySent&prefix=b&after=${next}`,
          `byTo&prefix=a&after=${next}`,
          `bySent&prefix=a&after=${next.slice(0, -4)}`,
          "bySent&prefix=a&after=test",
        ]
      ) {
        assertEquals((await getPage(cluster, query)).status, 400, query);
      }
    }));

  it("says why it cannot use an index", () =>
    withMails([{ to: "12" }], async (cluster) => {
      const member = cluster.member(1);
      const cases = {
        "mails --index nope": /expected one of byTo, bySent/,
        "mails --index byTo --key 1": /use a prefix/,
        "mails --index byTo --prefix [1,2]": /mails.byTo.* at most 1 value/,
        "mails --index byTo --prefix {}": /mails.byTo.* expected a string/,
        "mails --index byTo --prefix [12]": /wrong type/,
        "mails --index byTo --prefix [[1]]": /mails.byTo.* expected a string/,
        "mails --index byTo --backup file": /a backup has no indexes/,
        "$fields --index byTo": /has no index/,
        "--index byTo": /TABLE is missing/,
      };
      for (const [line, expected] of Object.entries(cases)) {
        const output = await operate(member, "data", ...line.split(" "));
        assertMatch(output, new RegExp(`^[12]: .*${expected.source}`));
      }
      const app = adminApp(member, { insecure: true });
      const internal = await call(app, "GET /data/rows?table=$timers&index=");
      assertRefused(internal, 404, "noSuchIndex");
    }));

  it("lists stored rows by their migrated values while an upgrade is pending", () =>
    withMails(
      [{ to: "a@Z" }, { to: "b@Y" }, { to: "invalid" }],
      async (cluster) => {
        const member = await cluster.restart(3, newLetters);
        const args = ["data", "mails", "--index", "byHost", "--prefix", "z"];
        const [{ value, version }] = await listJson(member, ...args);
        assertEquals([version, value], [1, { to: "a@Z", isSent: false }]);
        // The release is refused for the last row, which it cannot list.
        assertEquals(await find(member, "byHost"), [1, 0]);
        assertEquals(await find(cluster.member(1), "byTo"), [0, 1, 2]);

        const mail = { to: "c@X", isSent: false };
        await cluster.member(1).commands.put([[["a", 2], mail]]);
        assertEquals(await find(member, "byHost"), [2, 1, 0]);
        for (const id of [1, 2]) await cluster.restart(id, newLetters);
        await cluster.advance(0);
        const rows = await listJson(
          member,
          "data",
          "letters",
          "--index=byHost",
        );
        assertEquals(rows.map(({ value }) => value.host), ["x", "y", "z"]);
      },
      3,
    ));
});
