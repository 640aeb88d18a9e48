/** Sends generated text through the commands, to see what reaches a terminal. */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { describe, it } from "node:test";
import { defineMachine, escapeControls, Table } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import { startMember } from "@balsa/raft/member";
import { WalStorage } from "@balsa/raft/storage/wal";
import { MemoryNetwork } from "@balsa/raft/testing";
import { getRequestListener } from "@hono/node-server";
import * as z from "zod";
import { BALSA } from "../../../src/cli/commands.ts";
import { completionScript } from "../../../src/cli/completion.ts";
import { allCommands } from "../../../src/cli/program.ts";
import { Terminal } from "../../../src/cli/terminal.ts";
import { balsa, capture, withServer } from "../../support/cli/run.ts";
import { drawFrom } from "../../support/random.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const range = (first: number, last: number) =>
  Array.from(
    { length: last - first + 1 },
    (_, at) => String.fromCharCode(first + at),
  );
const CONTROLS = [
  ...range(0, 0x1f),
  ...range(0x7f, 0x9f),
  ..."\u061c\u200e\u200f",
  ...range(0x2028, 0x202e),
  ...range(0x2066, 0x2069),
];
const NEIGHBOURS = ["", "\\", '"', "[2J", "ä", "😀", "\\u"];

/** Returns all controls in a random order, and an attempt to forge a line. */
function hostileText(seed: number): string {
  const draw = drawFrom(seed);
  const rest = [...CONTROLS];
  const parts = CONTROLS.map(() =>
    `${NEIGHBOURS[draw(NEIGHBOURS.length)]}${rest.splice(draw(rest.length), 1)}`
  );
  return `\nFORGED${parts.join("")}`;
}

/** Runs a command, checks its output, and returns the lines of both streams. */
async function run(...args: string[]): Promise<string[]> {
  const { err, out } = await balsa(...args);
  const lines = `${out}\n${err}`.split("\n").filter((line) => line !== "");
  for (const line of lines) {
    const context = JSON.stringify([args[0], line]);
    assertEquals(CONTROLS.filter((it) => line.includes(it)), [], context);
    assert(!line.startsWith("FORGED"), context);
  }
  return lines;
}

/** Returns true if lines of JSON contain exactly this string. */
function hasValue(lines: readonly string[], text: string): boolean {
  const json = JSON.stringify(lines.map((line) => JSON.parse(line)));
  return json.includes(JSON.stringify(text));
}

describe("escapeControls()", () => {
  it("changes only controls, is idempotent, and keeps the value of JSON", () => {
    const changed = range(0, 0xffff).filter((it) => escapeControls(it) !== it);
    assertEquals(changed, CONTROLS);
    for (let seed = 1; seed <= 50; seed++) {
      const text = hostileText(seed);
      const json = escapeControls(JSON.stringify(text));
      assertEquals([JSON.parse(json), escapeControls(json)], [text, json]);
    }
  });
});

describe("The output of balsa", () => {
  it("escapes stored text, and keeps its value with --json", async () => {
    const text = hostileText(1);
    const directory = temporaryDirectory();
    const member = await startMember({
      id: 1,
      members: ["only:1"],
      storage: new WalStorage({ directory }),
      transport: new MemoryNetwork().transport(),
      machine: defineMachine({
        state: { rows: new Table<string, string>() },
        commands: {
          put: {
            input: z.string(),
            run({ rows }, it) {
              rows.set(it, it);
              return it;
            },
          },
        },
      })(),
    });
    const { fetch } = adminApp(member, { insecure: true });
    const options = { overrideGlobalObjects: false };
    await withServer(getRequestListener(fetch, options), async (address) => {
      const json = JSON.stringify(text);
      for (
        const args of [
          ["call", "put", json],
          ["data", "rows"],
          ["data", "rows", "--key", json],
        ]
      ) {
        args.push("--endpoint", address);
        assertMatch((await run(...args)).join(), /FORGED/);
        assert(hasValue(await run(...args, "--json"), text), args[0]);
      }
    }).finally(() => member.stop());
    assert(hasValue(await run("dump", directory), text));
  });

  it("escapes the responses of a server, in every command that asks one", async () => {
    const text = hostileText(2);
    const member = { id: 1, role: "voter", address: text, clientAddress: text };
    const progress = { leader: true, match: 1, lastContactMs: 0 };
    const bodies = [
      [200, { serving: true, reasons: [text] }],
      [200, { version: 1, members: [{ ...member, ...progress }] }],
      [200, {
        groups: [{ group: 1, name: text, leader: 1, members: [], voters: [] }],
      }],
      [400, { error: { code: text, message: text } }],
    ] as const;
    const responses = [
      ...bodies.map(([status, body]) =>
        // Line breaks and tabs between tokens are valid JSON too.
        [status, `${JSON.stringify(body, null, "\t")}\r\n`] as const
      ),
      [200, `# ${text.replace("\n", "")}`] as const,
      [400, text] as const,
    ];
    const names = Object.entries(allCommands(BALSA))
      .filter(([, { flags, takes }]) =>
        flags.some(({ name }) => name === "endpoint") && /^(\[|$)/.test(takes)
      ).map(([name]) => name).filter((name) => name !== "sql");
    for (const [status, body] of responses) {
      await withServer(
        (_, response) => response.writeHead(status).end(body),
        async (address) => {
          for (const name of names) {
            const args = [...name.split(" "), "--endpoint", address];
            await run(...args);
            for (const line of await run(...args, "--json")) JSON.parse(line);
          }
          const lines = await run("status", "--endpoint", address, "--json");
          if (body.startsWith("{")) assert(hasValue(lines, text));
        },
      );
    }
  });

  it("escapes the arguments that an error quotes, in every command", async () => {
    const text = hostileText(3);
    await run(text);
    for (const name of Object.keys(allCommands(BALSA))) {
      await run(...name.split(" "), `--${text}`);
      await run(...name.split(" "), `--${text}`, "--json");
    }
    for (const name of ["inspect", "verify", "dump", "help"]) {
      assertMatch((await run(name, text)).join(), /FORGED/);
    }
  });

  it("escapes the progress line", async () => {
    const drawn: string[] = [];
    await capture((io) => {
      new Terminal(io).bar?.("\x9b2J");
      return Promise.resolve(0);
    }, { bar: (text) => drawn.push(text) });
    assertEquals(drawn, ["\\u009b2J"]);
  });

  it("leaves completions intact for the shell", async () => {
    assertMatch((await balsa("complete", "--", "stat")).out, /^status\t/);
    for (const shell of ["bash", "zsh", "fish"]) {
      const { out } = await balsa("completion", shell);
      assertEquals(out, completionScript("balsa", shell));
    }
  });
});
