/** Pastes the commands that problems suggest into a shell. */
import { describe, it } from "node:test";
import {
  assertEquals,
  assertNotEquals,
  assertStringIncludes,
} from "@std/assert";
import { defineMachine, type GroupOf, Table, type TableKey } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import * as fc from "fast-check";
import * as z from "zod";
import { parseInShell } from "../../support/cli/shell.ts";
import { scaled } from "../../support/effort.ts";
import type { Journal } from "../../support/host/machines.ts";
import { withLoggedWorld } from "../../support/host/world.ts";
import { accepting, withNow } from "../../support/machines/define/support.ts";
import { present } from "../../support/present.ts";
import { requires } from "../../support/requires.ts";
import { readDashboard, runCli } from "./operator_view.ts";

const TEXT = fc.string({
  unit: fc.constantFrom(..."a1 '\"`$-/\\\n\t*;!#~é😀\x9b\u202e", "  ", "$(a)"),
  minLength: 1,
});
const PART = fc.oneof(TEXT, fc.integer(), fc.integer().map(String));
const KEY = fc.oneof(PART, fc.array(PART, { maxLength: 3 }));
const NAME = TEXT.filter((name) => !name.startsWith("$"));
const EXAMPLES: [string, TableKey, number][] = [
  ["-t", -1, 7],
  ["--json", "--help", 1],
  ["a\nb", "\0\ud800", 7],
  ["a/b", "https://example.com/a  b", 7],
  ["1", "1", 7],
  ["t", "", 7],
  ["t", "k".repeat(650), 7],
  ["t", "null", 7],
  ["t", [Infinity, "1", 1], 7],
];

function define(name: string, key: TableKey, row: z.ZodNumber) {
  return defineMachine({
    state: { [name]: new Table({ key: accepting<TableKey>(), row }) },
    event: z.string(),
    commands: {
      start: {
        run(state, _, ctx) {
          state[name]?.set(key, 1);
          ctx.after(0, "ring");
          ctx.after(0, "flood");
        },
      },
      ring: { run: () => JSON.parse("") },
      flood: { run: (_state, _, ctx) => ctx.emit("x".repeat(9e6)) },
    },
  });
}

function followAdvice(name: string, key: TableKey, group: number) {
  return withLoggedWorld(
    1,
    (world, log) =>
      withNow(() => Math.floor(world.clock.wallNow()), async () => {
        const deploy = async (row: z.ZodNumber) => {
          await world.restart(1, undefined, { group: 3 });
          const machine: unknown = define(name, key, row)();
          const member: unknown = await world.member(1, machine as Journal, {
            group,
          });
          await world.advance(3_000);
          return member as GroupOf<ReturnType<typeof define>>;
        };
        const openApp = () =>
          adminApp(world.place(1).host, { group: 3, insecure: true });
        const paste = (command: string) =>
          world.value(runCli(openApp(), ...parseInShell(command)));
        /** Runs the suggested command that begins with these words. */
        const follow = async (words: string) => {
          await world.advance(2_000);
          const explanation = await world.value(runCli(openApp(), "explain"));
          const pattern = new RegExp(
            `\`(balsa ${words} .*?)\`(?:\\)\\.|\\)$| \\(|, or)`,
            "m",
          );
          assertStringIncludes(explanation, `balsa ${words}`);
          const command = present(pattern.exec(explanation)?.[1]);
          // Only the command line knows the endpoint.
          const shared = command.replace(" --endpoint=127.0.0.1:1", "");
          assertNotEquals(shared, command);
          assertStringIncludes(log.problems.join(), shared);
          assertStringIncludes(
            await world.value(readDashboard(openApp())),
            shared,
          );
          return await paste(command);
        };

        await world.value((await deploy(z.number())).commands.start());
        await follow("timers cancel");
        await follow("timers retry");
        const member = await deploy(z.number().max(0));
        const row = await follow("data");
        await follow("release accept");
        assertEquals(await follow("data"), row);
        await paste(present(/balsa row delete .*/.exec(row)?.[0]));
        await world.advance(2_000);
        const codes = member.problems().map(({ code }) => code);
        assertEquals(codes, ["timerQuarantined"]);
      }),
  );
}

describe("a command that a problem suggests", () => {
  it(
    "runs as printed, for any table, key and group",
    requires("linux"),
    () =>
      fc.assert(
        fc.property(
          NAME,
          KEY as fc.Arbitrary<TableKey>,
          fc.constantFrom<number>(1, 7),
          followAdvice,
        ),
        {
          examples: EXAMPLES,
          numRuns: EXAMPLES.length + scaled(100),
          seed: 1,
          endOnFailure: true,
        },
      ),
  );
});
