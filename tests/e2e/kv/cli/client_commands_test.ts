/** Tests the client commands against real members. */
import {
  assertEquals,
  assertMatch,
  assertRejects,
  assertStringIncludes,
} from "@std/assert";
import { writeFileSync } from "node:fs";
import { createServer, type IncomingHttpHeaders, type Server } from "node:http";
import { join } from "node:path";
import process from "node:process";
import {
  after,
  afterEach,
  before,
  beforeEach,
  describe,
  it,
  mock,
} from "node:test";
import { run, runOn } from "../../../examples/kv/support/run_client.ts";
import { freePorts } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import type { TestProcess } from "../../support/process.ts";
import { KvCluster } from "../cluster.ts";
import { startKv } from "../program.ts";

const READY = `{"ready":true}`;

describe("client command requests", () => {
  let server: Server;
  let endpoint = "";
  let directory = "";
  /** Method, path and body of the last request. */
  let seen = "";
  let headers: IncomingHttpHeaders = {};
  /** Returns the next response. */
  let respond: () => readonly [
    status: number,
    text: string,
    headers?: Readonly<Record<string, string>>,
  ];

  before(async () => {
    directory = temporaryDirectory();
    server = createServer(async (request, response) => {
      let body = "";
      for await (const chunk of request) body += chunk;
      seen = `${request.method} ${request.url} ${body}`.trim();
      headers = request.headers;
      const [status, text, fields] = respond();
      response.writeHead(status, fields).end(text);
    });
    const [port = 0] = await freePorts(1);
    endpoint = `127.0.0.1:${port}`;
    await new Promise<void>((resolve) => {
      server.listen(port, "127.0.0.1", () => resolve());
    });
  });
  beforeEach(() => {
    respond = () => [200, READY, { "content-type": "application/json" }];
  });
  after(() => {
    server.closeAllConnections();
    server.close();
  });

  it("reject a response from an unrelated server", async () => {
    const page = "<html>Log in</html>";
    respond = () => [200, page, { "content-type": "text/html" }];
    const at = ["--endpoint", endpoint];
    const commands = [
      ...["put a x", "status", "metrics", "ready", "lock job true"],
      ...["get a", "list", "delete --prefix a", "watch"],
    ];
    for (const words of commands) {
      const { code, err, out } = await run(...words.split(" "), ...at);
      assertEquals([code, out], [1, ""], words);
      assertMatch(err, /Log in|text\/html/);
    }
    const list = await run("list", "--json", ...at);
    assertEquals(JSON.parse(list.err).error.code, "foreignResponse");
    respond = () => [200, `{"up":true}`];
    assertEquals((await run("ready", ...at)).code, 1);
  });

  it("contain the administrator's token", async () => {
    const file = join(directory, "token");
    writeFileSync(file, "secret-token\n");
    const flags = ["--endpoint", endpoint, "--admin-token-file", file];
    await run("members", ...flags);
    assertEquals(headers.authorization, "Bearer secret-token");
    await run("get", "a", ...flags);
    assertEquals(headers.authorization, "Bearer secret-token");
    const backup = join(directory, "backup");
    // The command fails, because this server does not return a backup.
    await run("backup", backup, ...flags).catch(() => {});
    assertEquals(headers.authorization, "Bearer secret-token");
    assertEquals(seen, "GET /backup");
  });

  it("use the new token after the token file has changed", async () => {
    const file = join(directory, "changing-token");
    writeFileSync(file, "old-token");
    const now = performance.now();
    const clock = mock.method(performance, "now", () => now);
    const tokens: unknown[] = [];
    respond = () => {
      tokens.push(headers.authorization);
      if (tokens.length === 2) return [200, READY];
      writeFileSync(file, "next-token");
      clock.mock.mockImplementation(() => now + 2_000);
      const error = { code: "notReady", message: "no leader" };
      return [503, JSON.stringify({ error })];
    };
    try {
      const at = ["--endpoint", endpoint, "--token-file", file];
      const { err } = await run("ready", "--wait", "1m", ...at);
      assertEquals(tokens, ["Bearer old-token", "Bearer next-token"]);
      assertEquals(err, `This command uses the new content of ${file}`);
    } finally {
      clock.mock.restore();
    }
  });

  it("print an error with advice, and as JSON with --json", async () => {
    const message = "Cannot write: no leader";
    const text = JSON.stringify({
      error: { code: "timeout", message, outcome: "unknown" },
    });
    respond = () => [503, text];
    const args = ["transfer", "--endpoint", endpoint];
    assertEquals(await run(...args), {
      code: 1,
      out: "",
      err:
        `${message}; the change may still take effect, so look before you retry it`,
    });
    assertEquals((await run(...args, "--json")).err, text);
  });

  it("use the settings in environment variables unless flags override them", async () => {
    const file = (token: string) => {
      const path = join(directory, token);
      writeFileSync(path, token);
      return path;
    };
    const variables = {
      BALSA_ENDPOINT: endpoint,
      BALSA_ADMIN_TOKEN_FILE: file("operator-token"),
      BALSA_TOKEN_FILE: "",
    };
    Object.assign(process.env, variables);
    try {
      assertEquals((await run("status")).code, 0);
      assertEquals(headers.authorization, "Bearer operator-token");
      await run("status", "--token-file", file("client-token"));
      assertEquals(headers.authorization, "Bearer client-token");
      seen = "";
      const [free = 0] = await freePorts(1);
      const elsewhere = ["--endpoint", `127.0.0.1:${free}`];
      await assertRejects(() => run("status", ...elsewhere), Error, "reach");
      assertEquals(seen, "");
    } finally {
      for (const name of Object.keys(variables)) delete process.env[name];
    }
  });

  it("refuse a file without a valid token", async () => {
    const file = join(directory, "no-token");
    for (const text of ["", "a token with spaces", "pässword"]) {
      writeFileSync(file, text);
      const args = ["status", "--endpoint", endpoint, "--token-file", file];
      await assertRejects(() => run(...args), Error, `--token-file ${file}`);
    }
  });

  it("wait until a member is ready, and show the reason for the wait on a terminal (ready)", async () => {
    const shown: string[] = [];
    const bar = (text: string) => void shown.push(text);
    respond = () => {
      if (shown.some((text) => text.includes("no leader"))) return [200, READY];
      const message = "no leader";
      return [503, JSON.stringify({ error: { code: "notReady", message } })];
    };
    const args = ["ready", "--endpoint", endpoint];
    assertEquals((await run(...args)).code, 1);
    assertEquals(
      await runOn({ bar }, ...args, "--wait", "1m"),
      { code: 0, out: "ready", err: "" },
    );
    assertEquals(shown.at(-1), "");
  });
});

describe("the client commands", () => {
  let cluster: KvCluster;
  let directory = "";
  let at: string[] = [];
  let running: TestProcess[] = [];
  let lastSequence = 0;

  function start(...args: string[]): TestProcess {
    const started = startKv(args);
    running.push(started);
    return started;
  }

  before(async () => {
    directory = temporaryDirectory();
    const file = join(directory, "token");
    writeFileSync(file, "secret-token");
    const flags = ["--admin-token-file", file];
    cluster = await KvCluster.create({ flags });
    await cluster.startAll();
    await cluster.caughtUp();
    const hosts = cluster.ids.map((id) => new URL(cluster.url(id)).host);
    at = ["--endpoint", hosts.join(), ...flags];
  });
  afterEach(async () => {
    await Promise.all(running.map((each) => each.signal("SIGKILL")));
    running = [];
  });
  after(async () => {
    await cluster.close();
  });

  it("run a transaction from a file", async () => {
    const file = join(directory, "txn.json");
    writeFileSync(file, '{"then":[{"put":"txn","value":"aGk="}]}');
    const once = ["--idempotency-key", "txn/1"];
    const { code, out } = await start("txn", file, "--json", ...once, ...at)
      .end();
    assertEquals(code, 0);
    assertStringIncludes(out, '{"succeeded":true,');
    assertEquals((await run("get", "txn", ...at)).out, "hi");
    assertMatch(
      (await run("get", "txn", "--json", ...at)).out,
      /^\{"key":"txn","value":"aGk=","revision":\d+\}$/,
    );
  });

  it("change the members and the leader", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const joining = start(
      ...["serve", "--join", "--id", "4", "--members", `4=127.0.0.1:${raft}`],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "four")],
    );
    await joining.line(/^ready/);
    await succeed("add", `4=127.0.0.1:${raft}`, "--role", "learner");
    assertEquals(await roles(), "1 voter, 2 voter, 3 voter, 4 learner");
    await succeed("promote", "4");
    await succeed("demote", "3");
    assertEquals(await roles(), "1 voter, 2 voter, 3 learner, 4 voter");
    await succeed("remove", "4");
    await succeed("promote", "3");
    assertEquals(await roles(), "1 voter, 2 voter, 3 voter");
    const to = await cluster.leader() === 1 ? 2 : 1;
    // A transfer fails if it takes longer than an election timeout.
    let transferred = await run("transfer", `${to}`, ...at);
    while (transferred.code !== 0) {
      transferred = await run("transfer", `${to}`, ...at);
    }
    assertStringIncludes(transferred.out, `member ${to} leads now`);
    assertMatch(await succeed("snapshot"), /^stored a snapshot of /);
    // After a pause, the leader may not have heard from the other members yet.
    const healthy = /^this member can serve(\n.*power failure.*)?$/;
    while (!healthy.test(await succeed("explain")));
    assertMatch(await succeed("status"), /^log size +[\d.]+ (bytes|KiB)$/m);
    assertMatch(await succeed("groups"), /^GROUP .*\n1 +\d +1, 2, 3$/);
    assertMatch(
      await succeed("members"),
      /^MEMBER .*(\n\d .*){3}\nconfiguration version \d+$/,
    );
    assertMatch(await succeed("events"), /is the leader of term \d+$/m);
  });

  it("report that a witness votes, but cannot serve clients", async () => {
    const [http = 0, raft = 0] = await freePorts(2);
    const address = `5=127.0.0.1:${raft}`;
    await start(
      ...["serve", "--join", "--id", "5", "--members", address],
      ...["--http", `127.0.0.1:${http}`, "--data", join(directory, "five")],
    ).line(/^ready/);
    await succeed("add", address, "--role", "witness");
    const witness = ["--endpoint", `127.0.0.1:${http}`];
    let ready = await run("ready", ...witness);
    while (!ready.err.includes("a witness keeps no data")) {
      ready = await run("ready", ...witness);
    }
    assertEquals(ready.code, 1);
    assertMatch((await run("explain", ...witness)).out, /^this member cannot/);
    // The other members first have to learn the HTTP address of the witness.
    let plan = "";
    while (!/^5 +witness +yes +yes$/m.test(plan)) {
      plan = (await run("restart-plan", ...at)).out;
    }
    await succeed("remove", "5");
  });

  it("restore a backup into a new cluster", async () => {
    await succeed("groups", "create", "7");
    await succeed("put", "kept", "value", "--group", "7");
    const file = join(directory, "backup");
    assertMatch(
      await succeed("backup", file),
      /^wrote and verified .* of "kv"/,
    );
    const again = await start("backup", file, ...at).end();
    assertEquals(again.code, 3, again.err);
    const checked = await start("verify-backup", file).end();
    assertEquals(checked.code, 0, checked.err);
    assertMatch(checked.out, /deployment "kv", group /);

    const [http = 0, raft = 0] = await freePorts(2);
    const member = [
      ...["--id", "9", "--members", `9=127.0.0.1:${raft}`],
      ...["--data", join(directory, "restored")],
    ];
    const same = await start("restore", file, ...member, "--deployment", "kv")
      .end();
    assertEquals(same.code, 3, same.err);
    assertStringIncludes(same.err, "--same-deployment");
    const flags = [...member, "--deployment", "new"];
    const { code, err, out } = await start("restore", file, "--json", ...flags)
      .end();
    assertEquals(code, 0, err);
    assertMatch(out, /"voters":\[9\]/);
    // The restored directory contains the members.
    const own = flags.filter((flag) => !/^(--members|9=.*)$/.test(flag));
    await start("serve", ...own, "--http", `127.0.0.1:${http}`)
      .line(/^ready/);
    const endpoint = `127.0.0.1:${http}`;
    assertEquals(
      (await run("get", "kept", "--group", "7", "--endpoint", endpoint)).out,
      "value",
    );
  });

  it("print each change exactly once, even if a member crashes (watch)", async () => {
    const watching = start("watch", "w/", ...at);
    // The watch begins with the next change, so write until it has begun.
    let hasBegun = false;
    const first = watching.line(/\tput\tw\/0\tbegin$/);
    first.then(() => hasBegun = true, () => hasBegun = true);
    while (!hasBegun) await succeed("put", "w/0", "begin");
    await first;
    await succeed("put", "w/1", "two\nlines");
    await watching.line(/^\d+\tput\tw\/1\ttwo\\nlines$/);
    // The watch is connected to the first member in `--endpoint`.
    await cluster.kill([1]);
    // The outcome of a write is unknown if the leader has just failed.
    while ((await run("put", "other", "x", ...at)).code !== 0);
    await succeed("put", "w/2", "x");
    await succeed("delete", "w/1");
    await watching.line(/^\d+\tdelete\tw\/1$/);
    await cluster.start(1);
    const { out } = await watching.signal("SIGTERM");
    const lines = out.split("\n").filter((line) => !line.includes("w/0"));
    assertEquals(lines.map((line) => line.replace(/^\d+\t/, "")), [
      "put\tw/1\ttwo\\nlines",
      "put\tw/2\tx",
      "delete\tw/1",
    ]);
  });

  it("print errors of the server as JSON with --json", async () => {
    const [first = ""] = at.slice(1);
    const words = ["restart-plan", "--json", "--endpoint", first];
    const { code, err } = await start(...words).end();
    assertEquals([code, JSON.parse(err).error.code], [1, "unauthorized"]);
  });

  it("fail if no member responds, and name all of them", async () => {
    const [one = 0, two = 0] = await freePorts(2);
    const endpoint = `127.0.0.1:${one},127.0.0.1:${two}`;
    for (const words of [["get", "a"], ["watch"], ["lock", "a", "true"]]) {
      const { code, err } = await start(...words, "--endpoint", endpoint).end();
      assertEquals(code, 1);
      assertStringIncludes(
        err,
        `Cannot reach 127.0.0.1:${one}, 127.0.0.1:${two}: `,
      );
    }
  });

  /** Runs a command that must succeed, and returns its output. */
  async function succeed(command: string, ...args: string[]): Promise<string> {
    // The idempotency key lets members retry across a leader change.
    const once = ["put", "delete"].includes(command)
      ? ["--idempotency-key", `client-test/${++lastSequence}`]
      : [];
    for (;;) {
      const { code, err, out } = await run(command, ...args, ...once, ...at);
      // The leader refuses a change while it does not hear from a quorum.
      if (err.includes("does not hear from a quorum")) continue;
      assertEquals(code, 0, err);
      return out;
    }
  }

  async function roles(): Promise<string> {
    const { members } = JSON.parse(await succeed("members", "--json"));
    return members.map(({ id, role }: { id: number; role: string }) =>
      `${id} ${role}`
    ).join(", ");
  }
});
