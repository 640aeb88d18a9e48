/** Splits printed commands with a shell, and parses them as `balsa` does. */
import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes, assertThrows } from "@std/assert";
import * as fc from "fast-check";
import { judgeSilence } from "../../../src/admin/client/move/judge.ts";
import type { CatalogEntry } from "../../../src/catalog/list/entries.ts";
import { describePending } from "../../../src/catalog/list/pending.ts";
import { BALSA } from "../../../src/cli/commands.ts";
import { parseCommand } from "../../../src/cli/program.ts";
import { describeFailure, HttpError } from "../../../src/admin/http_error.ts";
import { nameOption, phrase, type Words } from "../../../src/util/phrase.ts";
import { formatFor, suggest } from "../../../src/util/suggestions.ts";
import { balsa, withServer } from "../../support/cli/run.ts";
import { parseInShell } from "../../support/cli/shell.ts";
import { scaled } from "../../support/effort.ts";
import { present } from "../../support/present.ts";
import { trickyTexts } from "../../support/tricky_text.ts";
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

function repeat(flags: Record<string, string>, words: Words): string {
  return formatFor({ flags, accepted: [] }, words);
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
        const own = { endpoint: "c:1", "token-file": `${path}2`, ca: path };
        const connection = { "to-token-file": path, ...own };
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
        assertEquals(parse(message), {
          name: "groups move",
          args: [name],
          flags: { to: "http://b:1", cancel: "true", ...connection },
        });
      }),
  );

  it(
    "keeps its own group and endpoint",
    requires("linux"),
    () =>
      forAll((group, table) => {
        const own = { key: table, group, endpoint: "a:1" };
        const given = { group: "other", endpoint: "b:1", ca: "ca" };
        assertEquals(
          parse(repeat(given, suggest("data", [table], own))),
          {
            name: "data",
            args: [table],
            flags: { ...own, ca: "ca" },
          },
        );
      }),
  );

  it("gets the endpoint in an error, whose other text stays as it is", async () => {
    let body = "";
    await withServer(
      (_, response) => response.writeHead(409).end(body),
      async (address) => {
        const endpoint = `--endpoint=${address}`;
        const create = ["groups", "create", "a", "--force", endpoint];
        for (const tricky of await trickyTexts("a", 12)) {
          const text = tricky.replace(/[\n\u2028]/g, " ");
          const options = phrase`${nameOption("force")} ${nameOption("kind")}`;
          const words = phrase`${text} ${suggest("groups")} ${options}`;
          const { error } =
            describeFailure(new HttpError(409, "conflict", words), "GET").body;
          body = JSON.stringify({ error });
          const message =
            `${text} \`balsa groups ${endpoint}\` --force the option \`kind\``;
          assertEquals((await balsa(...create)).err, message);
          assertEquals(JSON.parse((await balsa(...create, "--json")).err), {
            error: { code: "conflict", message },
          });
          // Another release may send no parts, or other ones.
          for (const parts of [undefined, [[{ text: "a", command: 1 }]]]) {
            body = JSON.stringify({ error: { ...error, parts } });
            assertEquals((await balsa(...create)).err, `${words}`);
          }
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
