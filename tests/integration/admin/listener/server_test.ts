/** Tests the admin app over sockets. */
import {
  assertEquals,
  assertMatch,
  assertNotMatch,
  assertRejects,
} from "@std/assert";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  statSync,
  writeFileSync,
} from "node:fs";
import { connect } from "node:net";
import { dirname, join } from "node:path";
import { afterEach, describe, it } from "node:test";
import { RaftError } from "@balsa/raft";
import { type AdminServerOptions, startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
import { Hono } from "hono";
import { exchange } from "../../../support/raw_client.ts";
import { Journal } from "../../../support/host/machines.ts";
import { serveNatively } from "../../../support/native_server.ts";
import { freeAddress } from "../../../support/ports.ts";
import { balsa } from "../../../support/cli/run.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { until } from "../../../support/waiting.ts";
import { InMemoryCluster, TOKEN } from "../../../support/admin/cluster.ts";

function start(admin: AdminServerOptions, others: object = { id: 1 }) {
  return startMember({
    address: "host-1:1",
    members: ["host-1:1"],
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: new Journal(),
    log: false,
    admin,
    ...others,
  });
}

/** Sends the lines of a request, and returns all that the server sends. */
function send(address: string, ...lines: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    let text = "";
    const socket = connect(Number(address.split(":")[1]), "127.0.0.1");
    socket.on("data", (chunk) => text += chunk);
    socket.on("error", () => text ||= "refused");
    socket.on("close", () => resolve(text));
    socket.write([...lines, "connection: close", "", ""].join("\r\n"));
  });
}

function recordLog() {
  const calls: unknown[] = [];
  const add = (...args: unknown[]) => void calls.push(...args);
  const log = { info: add, warn: add, error: add };
  return { log, text: () => JSON.stringify(calls) };
}

const POST = "POST /snapshot HTTP/1.1";
const LOCAL = "host: localhost";

describe("A mounted admin app", () => {
  const cluster = new InMemoryCluster({ realIo: true });
  afterEach(() => cluster.stop());

  it("works on the runtime's native server, and lets it close after a drain", async () => {
    await cluster.start(1);
    const { app, member } = cluster.at(1);
    const address = await freeAddress();
    const close = await serveNatively(address, new Hono().route("/admin", app));
    const ask = (path: string, init: RequestInit = {}) =>
      fetch(`http://${address}/admin${path}`, {
        headers: { authorization: `Bearer ${TOKEN}`, connection: "close" },
        ...init,
      });
    assertMatch(await (await ask("/")).text(), /^<!DOCTYPE/);
    const led = await ask("/leader", { method: "POST", body: '{"to":1}' });
    assertEquals(led.headers.get("cache-control"), "no-store");
    assertEquals((await led.json()).leader, 1);
    await member.propose("a line in the backup");
    assertMatch(await (await ask("/backup")).text(), /a line in the backup/);
    const stream = await ask("/dashboard/stream");
    member.drain();
    assertMatch(await stream.text(), /^event: state/);
    await close();
  });
});

describe("startMember() with the option admin", () => {
  for (const hasDirectory of [true, false]) {
    it(`generates a token on loopback, and logs only its file (directory: ${hasDirectory})`, async () => {
      const listen = await freeAddress();
      const directory = temporaryDirectory();
      const place = hasDirectory && { directory, storage: undefined };
      const tokens = new Set<string>();
      for (const _ of ["start", "restart"]) {
        const { log, text } = recordLog();
        const member = await start({ listen }, { id: 1, log, ...place });
        await member.ready;
        const [, command = ""] = /run: balsa (.*?)"/.exec(text()) ?? [];
        const words = command.replaceAll("'", "").split(" ");
        const path = /--token-file=(.*)/.exec(command)?.[1] ?? "";
        assertEquals(path.startsWith(directory), hasDirectory);
        assertEquals(statSync(path).mode & 0o777, 0o600);
        const token = readFileSync(path, "utf8").trim();
        tokens.add(token);
        // A local proxy sends exactly what a local program does.
        for (const route of ["POST /snapshot", "GET /backup", "GET /status"]) {
          const line = `${route} HTTP/1.1`;
          assertMatch(await send(listen, line, LOCAL), /^HTTP\/1.1 401/);
          const header = `authorization: Bearer ${token}`;
          assertMatch(await send(listen, line, LOCAL, header), /^\S+ 200/);
        }
        const { code, err } = await balsa(...words);
        assertEquals(code, 0, err);
        await member.stop();
        assertNotMatch(text(), new RegExp(token));
        assertEquals(existsSync(hasDirectory ? path : dirname(path)), false);
        // A crash leaves the file behind.
        if (hasDirectory) writeFileSync(path, token, { mode: 0o644 });
      }
      assertEquals(tokens.size, 2);
    });
  }

  it("serves only health checks if it cannot store a generated token", async () => {
    const listen = await freeAddress();
    const directory = temporaryDirectory();
    mkdirSync(join(directory, "admin-token.tmp"));
    const { log, text } = recordLog();
    await using member = await start(
      { listen },
      { id: 1, log, directory, storage: undefined },
    );
    await member.ready;
    assertMatch(text(), /`admin.token`.*only health checks/);
    assertMatch(await send(listen, "GET /readyz HTTP/1.1", LOCAL), /^\S+ 200/);
    assertMatch(await send(listen, POST, LOCAL), / 403 .*no token/s);
  });

  it("logs no token if access is configured, or if other hosts can reach it", async () => {
    const listen = await freeAddress();
    const { log, text } = recordLog();
    for (
      const options of [
        { token: TOKEN },
        { readToken: TOKEN },
        { insecure: true },
        { listen: listen.replace("127.0.0.1", "0.0.0.0") },
      ]
    ) {
      const member = await start({ listen, ...options }, { id: 1, log });
      assertNotMatch(text(), new RegExp(`token|${TOKEN}`));
      await member.stop();
    }
  });

  it("generates no token if other hosts can reach it", async () => {
    const listen = (await freeAddress()).replace("127.0.0.1", "0.0.0.0");
    const open = await start({ listen });
    for (const line of [POST, "GET /explain HTTP/1.1"]) {
      assertMatch(await send(listen, line, LOCAL), / 403 .*no token/s);
    }
    await open.stop();
    const member = await start({ listen, token: TOKEN });
    assertMatch(await send(listen, POST, LOCAL), /^HTTP\/1.1 401/);
    const token = `authorization: Bearer ${TOKEN}`;
    assertMatch(await send(listen, POST, LOCAL, token), /^HTTP\/1.1 200/);
    await member.stop();
  });

  it("accepts any host name off loopback, unless names are listed", async () => {
    const listen = (await freeAddress()).replace("127.0.0.1", "0.0.0.0");
    for (const hostNames of [undefined, ["other"]]) {
      const member = await start({ listen, hostNames, insecure: true });
      const text = await send(listen, "GET /metrics HTTP/1.1", "host: app:80");
      await member.stop();
      assertMatch(text, hostNames ? / 403 .*hostNames/s : /^HTTP\/1.1 200/);
    }
  });

  it("tells new connections to close during a drain, and keeps the global classes", async () => {
    const classes = [Request, Response];
    const listen = await freeAddress();
    const member = await start({ listen });
    member.drain();
    const address = { host: "127.0.0.1", port: Number(listen.split(":")[1]) };
    const request = `GET /livez HTTP/1.1\r\n${LOCAL}\r\n\r\n`;
    for (const which of ["first", "second"]) {
      assertMatch(
        await exchange({ address }, request),
        /^connection: close/im,
        which,
      );
    }
    assertEquals([Request, Response], classes);
    await member.stop();
  });

  it("closes the server with the member, even while a dashboard is open", async () => {
    const listen = await freeAddress();
    const member = await start({ listen, insecure: true });
    const response = await fetch(`http://${listen}/dashboard/stream`);
    await member.stop();
    assertMatch(await response.text(), /^event: state/);
    assertEquals(await send(listen, POST, LOCAL), "refused");
  });

  it("serves while the member waits for its id, and closes if the start is aborted", async () => {
    const listen = await freeAddress();
    const abort = new AbortController();
    const members = ["host-1:1", "host-2:1"];
    const started = start(
      { listen, insecure: true },
      { members, signal: abort.signal },
    );
    const ask = () => send(listen, "GET /readyz HTTP/1.1", LOCAL);
    await until(async () => / 503 .*host-2:1/s.test(await ask()));
    abort.abort();
    await assertRejects(() => started);
    assertEquals(await ask(), "refused");
  });

  it("refuses wrong options, and an address that is in use", async () => {
    const listen = await freeAddress();
    await assertRejects(() => start({ listen, token: undefined }), TypeError);
    await assertRejects(() => start({ listen: "8001" }), RangeError, "listen");
    await assertRejects(
      () => start({ listen: "127.0.0.1:0" }),
      RangeError,
      "port 0",
    );
    const member = await start({ listen });
    await assertRejects(() => start({ listen }), RaftError, listen);
    await member.stop();
  });
});
