/** Splits printed commands with a shell, and parses them as `balsa` does. */
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import { judgeSilence } from "../../../src/admin/client/move/judge.ts";
import type { CatalogEntry } from "../../../src/catalog/list/entries.ts";
import { describePending } from "../../../src/catalog/list/pending.ts";
import { BALSA } from "../../../src/cli/commands.ts";
import { parseCommand } from "../../../src/cli/program.ts";
import { repeatFlags } from "../../../src/cli/suggestions.ts";
import { formatCommand } from "../../../src/util/quote_words.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { parseInShell } from "../../support/cli/shell.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { requires } from "../../support/requires.ts";

const TEXT = fc.oneof(
  fc.constantFrom("-Qk7v", "--", "--yes", "-1", "007", "a -- b", "`balsa sql`"),
  fc.constantFrom("`balsa sql '", "`balsa sql $'", "a` `balsa sql"),
  fc.string({
    unit: fc.constantFrom(..."a1 '\"`$-=/\\\n*;!#~é😀\x9b", "$'", "$(a)"),
    minLength: 1,
  }),
);
const PATH = TEXT.map((text) => `-a${text.replace(/\p{Cc}/gu, " ")}b`);
const PLAN = { id: "1", group: 7, to: "west", clusterId: 1 };

/** Returns the call that the command at the end of a message makes. */
function parse(message: string) {
  const start = message.lastIndexOf("`balsa");
  const line = message.slice(start + 1, message.lastIndexOf("`"));
  const { args, given, name } = present(
    parseCommand(BALSA, parseInShell(line), () => {}),
  );
  return { name, args, flags: Object.fromEntries(given) };
}

function repeat(flags: Record<string, string>, message: string): string {
  const call = { flags: new Map(Object.entries(flags)), program: BALSA };
  return repeatFlags(call, message);
}

async function forAll(
  test: (name: string, path: string) => void,
): Promise<void> {
  await fc.assert(fc.property(TEXT, PATH, test), {
    numRuns: scaled(40),
    seed: 1,
  });
}

describe("a printed command", () => {
  it(
    "ends any pending change of any group",
    requires("linux"),
    () =>
      forAll((name, path) => {
        const connection = { endpoint: "[::1]:1", "token-file": path };
        const force = { force: "true" };
        for (
          const [entry, command, operand, flags] of [
            [{ stage: "active", move: PLAN }, "move", name, { to: "URL" }],
            [{ stage: "requested" }, "delete", name, {}],
            [{ stage: "deleting" }, "delete", name, force],
            [{ stage: "abandoned" }, "delete", name, force],
            [{ stage: "restoring", group: 7 }, "delete", "number:7", {}],
          ] as const
        ) {
          const advice = present(
            describePending({ name, ...entry } as CatalogEntry),
          );
          // These commands have no --group.
          assertEquals(parse(repeat({ ...connection, group: "a" }, advice)), {
            name: `groups ${command}`,
            args: [operand],
            flags: { ...flags, ...connection },
          });
        }
      }),
  );

  it(
    "cancels a move with both tokens",
    requires("linux"),
    () =>
      forAll((name, path) => {
        const connection = { "to-token-file": path };
        const orders = {
          name,
          urls: "a:1",
          cancel: true,
          force: false,
          lost: [],
        };
        const silence = {
          error: new Error("Refused"),
          responder: "http://b:1",
        };
        const { message } = assertThrows(
          () => judgeSilence({ ...orders, connection }, PLAN, silence),
          Error,
        );
        const own = { endpoint: "c:1", "token-file": `${path}2`, ca: path };
        assertEquals(parse(repeat(own, message)), {
          name: "groups move",
          args: [name],
          flags: { to: "http://b:1", cancel: "true", ...connection, ...own },
        });
      }),
  );

  it(
    "keeps its own group and endpoint",
    requires("linux"),
    () =>
      forAll((group, table) => {
        const own = { key: table, group, endpoint: "a:1" };
        const given = { group: "other", endpoint: "b:1", ca: "ca", limit: "1" };
        assertEquals(
          parse(repeat(given, formatCommand("data", [table], own))),
          {
            name: "data",
            args: [table],
            flags: { ...own, ca: "ca" },
          },
        );
      }),
  );

  it("gets the endpoint in an error, but not in JSON", () => {
    const message = `Run ${formatCommand("groups")}`;
    const body = JSON.stringify({ error: { code: "conflict", message } });
    return withServer(
      (_, response) => response.writeHead(409).end(body),
      async (address) => {
        const endpoint = `--endpoint=${address}`;
        for (const command of ["status", "data"]) {
          const { err } = await balsa(command, endpoint);
          assertEquals(err, `Run \`balsa groups ${endpoint}\``);
          assertEquals((await balsa(command, endpoint, "--json")).err, body);
        }
      },
    );
  });

  it("is explained if it is typed without --", async () => {
    const { code, err } = await balsa("groups", "move", "-Qk7v");
    assertEquals(code, 2);
    assertStringIncludes(err, "last, after --");
  });
});
