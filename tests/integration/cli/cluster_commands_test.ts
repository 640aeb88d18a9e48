/** Tests which requests the commands send, and what they print. */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { text } from "node:stream/consumers";
import { describe, it } from "node:test";
import { assertMentions } from "../../support/messages.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { balsa, type Ran, withServer } from "../../support/cli/run.ts";

const READY = { ready: true };
const NO_GROUPS = { groups: [], pending: [] };
const MEMBERS = {
  version: 3,
  members: [1, 5].map((id) => ({
    id,
    address: `h:${id}`,
    clientAddress: null,
    role: "voter",
    match: 9,
    lastContactMs: 0,
    leader: id === 1,
  })),
};

/**
 * Runs a command against a server with the prefix `/admin`.
 *
 * @param endpoints The server's address replaces `@`.
 */
async function run(
  line: string,
  body: unknown = READY,
  endpoints = "http://@/admin/",
): Promise<Ran & { requests: string[]; tokens: unknown[] }> {
  const requests: string[] = [];
  const tokens: unknown[] = [];
  let ran: Ran = { code: -1, out: "", err: "" };
  await withServer(async (request, response) => {
    const { headers, method, url = "" } = request;
    if (!url.startsWith("/admin/")) return response.writeHead(404).end();
    const seen = `${method} ${url.slice(6)} ${await text(request)}`.trim();
    requests.push(seen);
    tokens.push(headers.authorization);
    response.end(JSON.stringify(seen === "GET /members" ? MEMBERS : body));
  }, async (address) => {
    const endpoint = endpoints.replace("@", address);
    ran = await balsa(...line.split(" "), "--endpoint", endpoint);
  });
  return { ...ran, requests, tokens };
}

describe("The commands of balsa", () => {
  const cases: readonly (readonly [string, ...string[]])[] = [
    ["status", "GET /status"],
    ["status --group 7", "GET /groups/7/status"],
    ["status --group a/b", "GET /groups/a%2Fb/status"],
    ["explain", "GET /explain"],
    ["ready", "GET /readyz?groups=all"],
    ["groups", "GET /groups"],
    ["groups create 7", 'POST /groups {"group":"7","force":false}'],
    ["groups create 7 --force", 'POST /groups {"group":"7","force":true}'],
    ["groups delete 7 --yes", "GET /groups", "DELETE /groups/7"],
    [
      "groups delete 7 --force --yes",
      "GET /groups",
      "DELETE /groups/7?force=yes",
    ],
    ["clear-client till-4", "DELETE /clients/till-4"],
    ["members", "GET /members"],
    ["add h:4 h:6", ...[4, 6].map((n) => `POST /members {"admit":"h:${n}"}`)],
    ["add 4=h:1", 'POST /members {"add":[{"id":4,"address":"h:1"}]}'],
    [
      "add 4=h:1 5=h:2 --role learner --expect 3",
      'POST /members {"add":[{"id":4,"address":"h:1","role":"learner"},{"id":5,"address":"h:2","role":"learner"}],"expect":3}',
    ],
    ["move 4=h:1", 'POST /members {"update":[{"id":4,"address":"h:1"}]}'],
    [
      "move h:5=h:6",
      "GET /members",
      'POST /members {"update":[{"id":5,"address":"h:6"}]}',
    ],
    ["remove 1 2", 'POST /members {"remove":[1,2]}'],
    ["remove h:5 2", "GET /members", 'POST /members {"remove":[5,2]}'],
    ["promote 5", 'POST /members {"promote":[5]}'],
    ["demote 2", 'POST /members {"demote":[2]}'],
    ["transfer h:5", "GET /members", 'POST /leader {"to":5}'],
    ["transfer", "POST /leader {}"],
    ["snapshot", "POST /snapshot"],
  ];
  for (const [line, ...expected] of cases) {
    it(`send the right requests below the prefix for "${line}"`, async () => {
      const body = line.startsWith("groups delete") ? NO_GROUPS : READY;
      const { code, err, requests, tokens } = await run(line, body);
      assertEquals([code, err, requests], [0, "", expected]);
      assertEquals(tokens.at(-1), undefined);
    });
  }

  const refused: readonly (readonly [string, number, string])[] = [
    ["remove 1 h:7", 1, "1=h:1, 5=h:5"],
    ["add h:4 6=h:6", 2, "all addresses"],
    ["add h:4 --role learner", 2, "--role"],
    ["add h:4 --expect 3", 2, "--expect"],
  ];
  for (const [line, expected, fact] of refused) {
    it(`change nothing for "${line}"`, async () => {
      const { code, err, requests } = await run(line);
      const changes = requests.filter((line) => !line.startsWith("GET"));
      assertEquals([code, changes], [expected, []]);
      assertMentions(err, fact);
    });
  }

  const group = {
    group: 10,
    selector: "10",
    leader: null,
    bytes: 2048,
    writesPerSecond: 0.5,
    problems: ["a", "b"],
    members: [1, 2],
    voters: [1],
  };
  const responses: readonly (readonly [string, unknown, string])[] = [
    [
      "explain",
      { serving: false, reasons: ["no quorum"] },
      "this member cannot serve\n- no quorum",
    ],
    [
      "groups",
      { groups: [group], pending: ["c", "d"] },
      "GROUP  LEADER  MEMBERS  SIZE     WRITES/S  PROBLEMS\n10     none    1, 2     2.0 KiB  0.5       a; b\n\nc\nd",
    ],
    [
      "add h:4",
      { version: 4, voters: [1], addresses: [], id: 6 },
      "admitted h:4 as member 6; the host there joins by itself",
    ],
  ];
  for (const [line, body, expected] of responses) {
    it(`describe the response to "${line}", or print it unchanged with --json`, async () => {
      assertEquals((await run(line, body)).out, expected);
      assertEquals(
        (await run(`${line} --json`, body)).out,
        JSON.stringify(body),
      );
    });
  }

  it("warn if only one voter is left", async () => {
    const changed = { version: 2, voters: [3], addresses: [] };
    const { err } = await run("remove 1 2", changed);
    assertMentions(err, "member 3 is the only voter", "balsa add");
  });

  it("say that explain asks only one of several endpoints", async () => {
    const body = { serving: true, reasons: [] };
    assertEquals((await run("explain", body)).err, "");
    const { err } = await run("explain", body, "@/admin,a:1");
    assertMentions(err, "covers only the first member");
  });

  it("skip an endpoint that does not respond", async () => {
    const endpoints = `${await freeAddress()}/admin,@/admin`;
    const { code, requests } = await run("status", READY, endpoints);
    assertEquals([code, requests], [0, ["GET /readyz", "GET /status"]]);
  });

  it("suggest checking the endpoint's path if the admin app is not found", async () => {
    const { code, err } = await run("status", READY, "@");
    assertEquals(code, 1);
    assertMentions(err, 404, "--endpoint and its path");
  });

  it("refuse an empty flag, which a script may pass by mistake", async () => {
    for (const flag of ["endpoint", "token-file", "ca"]) {
      const at = flag === "endpoint" ? [] : ["--endpoint", "a:1"];
      const { code, err } = await balsa("status", `--${flag}`, "", ...at);
      assertEquals(code, 2);
      assertStringIncludes(err, `Cannot use --${flag}: it is empty`);
    }
  });

  it("take the token from a file, falling back to the environment", async () => {
    const file = join(temporaryDirectory(), "token");
    writeFileSync(file, "token-of-file\n");
    try {
      process.env.BALSA_TOKEN = "token-of-variable";
      assertEquals((await run("status")).tokens, ["Bearer token-of-variable"]);
      const { tokens } = await run(`status --token-file ${file}`);
      assertEquals(tokens, ["Bearer token-of-file"]);
      process.env.BALSA_TOKEN = "a token with spaces";
      assertStringIncludes((await run("status")).err, "Cannot use BALSA_TOKEN");
    } finally {
      delete process.env.BALSA_TOKEN;
    }
  });
});
