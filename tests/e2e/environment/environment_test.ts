/** Runs clients behind a proxy, and without permissions. */
import { describe, it } from "node:test";
import { once } from "node:events";
import { createServer, type IncomingMessage } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import type { Duplex } from "node:stream";
import { assert, assertEquals, assertMatch } from "@std/assert";
import { bundleOf } from "../../../tools/programs.ts";
import { type Command, TestProcess } from "../../support/e2e/process.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { withSite } from "../../support/recovery/support.ts";

type Env = Record<string, string>;

const CALLER = "tests/e2e/environment/caller.ts";
const REQUESTS = ["call", "watch", "live", "backup"];
const WAYS = [...REQUESTS, "dial"];
/** Only the proxy is asked for this name. */
const REMOTE = "member.invalid:8001";

/** A server that refuses everything, and records what it was asked. */
async function refuser(isSilent = false) {
  const asked: string[] = [];
  const refuse = ({ url = "" }: IncomingMessage, socket: Duplex) => {
    asked.push(url);
    socket.on("error", () => {});
    if (isSilent) return;
    socket.end("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
  };
  const server = createServer(({ url = "" }, response) => {
    asked.push(url);
    response.writeHead(403).end();
  }).on("connect", refuse).on("upgrade", refuse);
  await once(server.listen(0, "127.0.0.1"), "listening");
  const host = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { asked, host, [Symbol.dispose]: () => void server.close() };
}

/** Runs a command without the proxy settings of this process. */
async function run(command: Command, env: Env): Promise<string[]> {
  const names = Object.keys(process.env).filter((it) =>
    /_proxy$/i.test(it) && !(it in env)
  );
  const script = `unset _ ${names.join(" ")}; exec "$@"`;
  const { err, out } = await new TestProcess(command, { env, script }).end();
  return `${out}${err}`.split("\n").filter((line) => !/warning/i.test(line));
}

async function call(runtime: Command, env: Env, host: string, ways = WAYS) {
  let lines: string[] = [];
  await withSite(async (site) => {
    const args = [bundleOf(CALLER), host, site.path("file"), ...ways];
    lines = await run([...runtime, ...args], env);
  });
  assertEquals(lines.length, ways.length, lines.join("\n"));
  return lines;
}

function balsa(runtime: Command, env: Env, ...args: string[]) {
  const command = [...runtime, bundleOf("src/cli/main.ts"), ...args];
  return run(command, { ...env, BALSA_TOKEN: "t".repeat(32) });
}

function deno(...flags: string[]): Command {
  const files = ["--allow-read", "--allow-write"];
  return [process.execPath, "run", "--no-prompt", ...files, ...flags];
}

describe("With a proxy in the environment", () => {
  for (const runtime of ["deno", "bun"] as const) {
    for (const name of ["HTTP_PROXY", "all_proxy"]) {
      it(`${runtime} reaches a loopback address without ${name}`, async () => {
        using proxy = await refuser();
        using member = await refuser();
        const env = { [name]: `http://${proxy.host}`, NO_PROXY: "example.com" };
        const command = commandFor(runtime);
        await call(command, env, member.host, REQUESTS);
        await balsa(command, env, "status", "--endpoint", member.host);
        assertEquals(member.asked.length, REQUESTS.length + 1);
        const [dial = ""] = await call(command, env, member.host, ["dial"]);
        assertMatch(dial, runtime === "deno" ? /NO_PROXY/ : /WebSocket/);
        await balsa(
          command,
          env,
          "status",
          "--endpoint",
          `https://${member.host}`,
        );
        assertEquals(proxy.asked, []);
      });

      it(`${runtime} names ${name} in errors about another host`, async () => {
        using proxy = await refuser();
        const env = { [name]: `http://${proxy.host}` };
        const command = commandFor(runtime);
        // The WebSocket of Bun ignores the proxy.
        const ways = runtime === "deno" ? WAYS : REQUESTS;
        const lines = [
          ...await call(command, env, REMOTE, ways),
          ...await balsa(command, env, "backup", "file", "--endpoint", REMOTE),
          ...await balsa(
            command,
            { HTTPS_PROXY: `http://${proxy.host}` },
            "status",
            "--endpoint",
            `https://${REMOTE}`,
          ),
        ];
        for (const line of lines) {
          assertMatch(line, /_proxy is set.*member\.invalid to NO_PROXY/i);
        }
      });
    }
  }

  it("Deno needs no permission to read it", async () => {
    using proxy = await refuser();
    using member = await refuser();
    const env = { HTTP_PROXY: `http://${proxy.host}` };
    await call(deno("--allow-net"), env, member.host, REQUESTS);
    assertEquals([proxy.asked, member.asked.length], [[], REQUESTS.length]);
    for (const line of await call(deno("--allow-net"), env, REMOTE)) {
      assertMatch(line, /if HTTP_PROXY is set.*NO_PROXY/);
    }
  });

  it("a dial that times out names the proxy", async () => {
    using proxy = await refuser(true);
    const env = { HTTP_PROXY: `http://${proxy.host}` };
    const [line = ""] = await call(commandFor("deno"), env, REMOTE, ["dial"]);
    assertMatch(line, /timed out.*HTTP_PROXY is set/);
  });

  it("Node refuses to send it a loopback request", async () => {
    using proxy = await refuser();
    using member = await refuser();
    const node = commandFor("node");
    const env = {
      HTTP_PROXY: `http://${proxy.host}`,
      NODE_USE_ENV_PROXY: "1",
    };
    for (const line of await call(node, env, member.host)) {
      assertMatch(line, /: other: .*HTTP_PROXY is set.*NO_PROXY/);
    }
    await call(
      node,
      { ...env, NO_PROXY: "127.0.0.1" },
      member.host,
      REQUESTS,
    );
    await balsa(node, env, "status", "--endpoint", member.host);
    assertEquals([proxy.asked, member.asked.length], [[], REQUESTS.length + 1]);
  });
});

describe("Without the permission to use the network", () => {
  it("the error is Deno's, and reports no outage", async () => {
    const [command, host] = [
      deno("--allow-env", "--allow-sys"),
      "127.0.0.1:8001",
    ];
    for (const line of await call(command, {}, host)) {
      assertMatch(line, /: other: .*--allow-net/);
    }
    for (const endpoint of [host, `${host},${host}`]) {
      const [line = ""] = await balsa(
        command,
        {},
        "status",
        "--endpoint",
        endpoint,
      );
      assert(/--allow-net flag$/.test(line), line);
    }
  });
});
