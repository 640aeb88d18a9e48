/** Tests the commands with changing credentials and unusual servers. */
import { assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { writeFileSync } from "node:fs";
import type { RequestListener } from "node:http";
import { join } from "node:path";
import process from "node:process";
import { describe, it, mock } from "node:test";
import { BALSA } from "../../../src/cli/commands.ts";
import { Terminal } from "../../../src/cli/terminal.ts";
import { freeAddress } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { balsa, runAs, withServer } from "../../support/cli/run.ts";

type Reply = readonly [status: number, text: string];

const READY: Reply = [200, '{"ready":true}'];
const NOT_READY: Reply = [
  503,
  '{"error":{"code":"notReady","message":"no leader"}}',
];

/** @param tokens Receives the `Authorization` header of each request. */
function replying(reply: () => Reply, tokens: unknown[] = []): RequestListener {
  return ({ headers }, response) => {
    tokens.push(headers.authorization);
    const [status, text] = reply();
    response.writeHead(status).end(text);
  };
}

function tokenFile(text: string): string {
  const path = join(temporaryDirectory(), "token");
  writeFileSync(path, text);
  return path;
}

describe("A command that gets an error", () => {
  it("rejects a response from an unrelated server", async () => {
    await withServer(
      replying(() => [200, "<html>Log in</html>"]),
      async (at) => {
        for (const command of ["status", "members", "metrics", "ready"]) {
          const { code, err, out } = await balsa(command, "--endpoint", at);
          assertEquals([code, out], [1, ""], command);
          assertStringIncludes(err, "Log in");
        }
        const { err } = await balsa("status", "--json", "--endpoint", at);
        assertEquals(JSON.parse(err).error.code, "foreignResponse");
      },
    );
    await withServer(replying(() => [200, '{"up":true}']), async (at) => {
      assertEquals((await balsa("ready", "--endpoint", at)).code, 1);
    });
  });

  it("prints it with advice, and unchanged with --json", () => {
    // The advice depends on `outcome`, not on the wording.
    const message = "Cannot write to repeat-orders: no leader";
    const text = JSON.stringify({
      error: { code: "timeout", message, outcome: "unknown" },
    });
    return withServer(replying(() => [503, text]), async (at) => {
      assertEquals(await balsa("transfer", "--endpoint", at), {
        code: 1,
        out: "",
        err:
          `${message}; the change may still take effect, so check the result before you retry it`,
      });
      assertEquals(
        (await balsa("transfer", "--endpoint", at, "--json")).err,
        text,
      );
    });
  });

  it("names all members if none of them responds", async () => {
    const addresses = [await freeAddress(), await freeAddress()];
    const { code, err } = await balsa("status", "--endpoint", addresses.join());
    assertEquals(code, 1);
    assertStringIncludes(err, `Cannot reach ${addresses.join(", ")}: `);
  });
});

describe("The token of a command", () => {
  it("is sent with each request of a backup", async () => {
    const tokens: unknown[] = [];
    await withServer(replying(() => READY, tokens), async (at) => {
      const flags = [
        "--endpoint",
        at,
        "--token-file",
        tokenFile("secret-token\n"),
      ];
      // The command fails, because this server does not return a backup.
      await balsa("backup", join(temporaryDirectory(), "backup"), ...flags);
    });
    assertEquals(tokens, ["Bearer secret-token", "Bearer secret-token"]);
  });

  it("changes with its file", async () => {
    const file = tokenFile("old-token");
    let now = performance.now();
    const clock = mock.method(performance, "now", () => now);
    const tokens: unknown[] = [];
    const reply = () => {
      if (tokens.length === 2) return READY;
      writeFileSync(file, "next-token");
      now += 2_000;
      return NOT_READY;
    };
    await withServer(replying(reply, tokens), async (at) => {
      const { err } = await balsa(
        "ready",
        "--wait",
        "1m",
        "--endpoint",
        at,
        "--token-file",
        file,
      );
      assertEquals(tokens, ["Bearer old-token", "Bearer next-token"]);
      assertEquals(err, `This command uses the new content of ${file}`);
    }).finally(() => clock.mock.restore());
  });

  it("and its endpoint come from the environment unless flags override them", () => {
    const tokens: unknown[] = [];
    return withServer(replying(() => READY, tokens), async (at) => {
      const variables = {
        BALSA_ENDPOINT: at,
        BALSA_TOKEN_FILE: tokenFile("operator-token"),
        BALSA_CA: "",
      };
      Object.assign(process.env, variables);
      try {
        await balsa("ready");
        await balsa("ready", "--token-file", tokenFile("client-token"));
        const { err } = await balsa("ready", "--endpoint", await freeAddress());
        assertStringIncludes(err, "Cannot reach");
        assertEquals(tokens, ["Bearer operator-token", "Bearer client-token"]);
      } finally {
        for (const name of Object.keys(variables)) delete process.env[name];
      }
    });
  });

  it("must be valid", async () => {
    for (const text of ["", "a token with spaces", "pässword"]) {
      const file = tokenFile(text);
      const { code, err } = await balsa(
        "status",
        "--endpoint",
        "a:1",
        "--token-file",
        file,
      );
      assertEquals(code, 2);
      assertStringIncludes(err, `--token-file ${file}`);
    }
  });
});

describe("balsa ready", () => {
  it("waits until a member is ready, and shows the reason on a terminal", () => {
    const shown: string[] = [];
    const bar = (text: string) => void shown.push(text);
    const reply = () =>
      shown.some((text) => text.includes("no leader")) ? READY : NOT_READY;
    return withServer(replying(reply), async (at) => {
      const args = ["ready", "--endpoint", at];
      const { code, err } = await balsa(...args);
      assertEquals(code, 1);
      assertMatch(err, /no leader/);
      assertEquals(await runAs(BALSA, [...args, "--wait", "1m"], { bar }), {
        code: 0,
        out: "ready",
        err: "",
      });
      assertEquals(shown.at(-1), "");
    });
  });

  it("skips a member that hangs", () =>
    withServer(
      () => {},
      (silent) =>
        withServer(replying(() => READY), async (ready) => {
          const { code, out } = await balsa(
            "ready",
            "--endpoint",
            `${silent},${ready}`,
          );
          assertEquals([code, out], [0, "ready"]);
        }),
    ));
});

describe("Terminal.stream()", () => {
  it("tells its caller to stop if the reader has closed the pipe", async () => {
    const closed = Object.assign(new Error("Broken pipe"), { code: "EPIPE" });
    const write = () => Promise.reject(closed);
    const io = { write, out() {}, err() {}, written: () => Promise.resolve() };
    assertEquals(await new Terminal(io).stream(["a line"]), false);
  });
});
