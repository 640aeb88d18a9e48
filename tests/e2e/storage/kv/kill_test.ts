/** Tests that a killed process loses no acknowledged writes. */
import { before, describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import { RaftError } from "../../../../src/contracts/errors.ts";
import { bundle, findBun } from "../../../../tools/programs.ts";
import { entryOf, storageIn } from "./kill_child.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const childPath = new URL("./kill_child.ts", import.meta.url).pathname;
const rounds = [1, 2, 3, 4, 5];

let folder = "";
let bunChild: readonly string[] = [];

before(() => {
  folder = temporaryDirectory();
  const program = `${folder}/kill_child.mjs`;
  bundle("-o", program, childPath);
  bunChild = [findBun(), program];
});

/** The output of a child before it was killed. */
interface Said {
  acknowledged: number;
  compacted: number;
}

/**
 * Starts a writing child and kills it after the given number of lines. Calls
 * `meanwhile` before the kill.
 */
async function killAfter(
  lines: number,
  command: readonly string[],
  meanwhile: () => Promise<void> = () => Promise.resolve(),
): Promise<Said> {
  const [program = "", ...args] = command;
  const child = new Deno.Command(program, {
    args,
    env: { BALSA_KILL_CHILD: "yes" },
    stdin: "null",
    stdout: "piped",
    stderr: "null",
  }).spawn();
  const said: Said = { acknowledged: 0, compacted: 0 };
  let heard = 0;
  let text = "";
  for await (
    const part of child.stdout.pipeThrough(new TextDecoderStream())
  ) {
    text += part;
    const whole = text.split("\n");
    text = whole.pop() ?? "";
    for (const line of whole) {
      const [what, index] = line.split(" ");
      const key = what === "ack" ? "acknowledged" : "compacted";
      said[key] = Math.max(said[key], Number(index));
      if (++heard !== lines) continue;
      await meanwhile();
      child.kill("SIGKILL");
    }
  }
  await child.status;
  assert(heard >= lines, `the child ended by itself after ${heard} lines`);
  return said;
}

/** Checks that every acknowledged entry exists and has the right contents. */
async function checkLeft(
  engine: string,
  directory: string,
  written: { readonly said: Said; readonly terms: number[]; term: number },
): Promise<void> {
  const { said, terms, term } = written;
  const storage = storageIn(engine, directory);
  const { groups: [group] } = await storage.open({ deployment: "kill" });
  assert(group !== undefined, "the group is missing");
  assert(
    group.lastIndex >= said.acknowledged,
    "an acknowledged entry is missing",
  );
  assert(group.firstIndex > said.compacted, "a compaction was lost");
  while (terms.length <= group.lastIndex) terms.push(term);
  let index = group.firstIndex;
  while (index <= group.lastIndex) {
    const range = { from: index, through: group.lastIndex, maxBytes: 1 << 20 };
    for (const entry of await storage.read({ group: 1, ...range })) {
      assertEquals(entry, entryOf(terms[index] ?? 0, index));
      index++;
    }
  }
  if (group.firstIndex > 1) {
    const reader = await storage.snapshotReader(1);
    let bytes = 0;
    for await (const chunk of reader?.chunks() ?? []) bytes += chunk.length;
    assertEquals(bytes, 600_000);
  }
  await storage.close();
}

const children:
  readonly (readonly [string, string, () => readonly string[]])[] = [
    ["SQLite on Deno", "sqlite", () => denoChild()],
    ["SQLite on Bun", "sqlite", () => bunChild],
    ["Deno KV", "deno", () => denoChild()],
  ];

function denoChild(): readonly string[] {
  const config = ["--config", "deno.json", "--no-check"];
  return [Deno.execPath(), "run", "-A", "-q", ...config, childPath];
}

describe("the lock of a storage engine", () => {
  it("excludes other processes after its owner has read the SQLite file", async () => {
    const directory = temporaryDirectory();
    const owner = storageIn("sqlite", directory);
    await owner.open({ deployment: "kill" });
    await Deno.readFile(`${directory}/raft.db`);
    const [bun = "", ...program] = bunChild;
    const child = new Deno.Command(bun, {
      args: [...program, "sqlite", directory, "1"],
      env: { BALSA_KILL_CHILD: "yes" },
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    // The child ends without output, or acknowledges a write.
    const output = child.stdout.getReader();
    const { done } = await output.read();
    if (!done) child.kill("SIGKILL");
    await output.cancel();
    const errors = await new Response(child.stderr).text();
    await child.status;
    await owner.close();
    assert(done && errors.includes("is using it"), errors);
  });

  for (const [name, engine, command] of children) {
    it(`excludes other processes until its owner is killed: ${name}`, async () => {
      const directory = temporaryDirectory();
      let code = "";
      await killAfter(5, [...command(), engine, directory, "1"], async () => {
        const second = storageIn(engine, directory);
        const error = await assertRejects(
          () => second.open({ deployment: "kill" }),
          RaftError,
        );
        code = error.code;
        await second.close();
      });
      assertEquals(code, "locked");
      const third = storageIn(engine, directory);
      const { groups } = await third.open({ deployment: "kill" });
      assertEquals(groups.length, 1);
      await third.close();
    });
  }
});

describe("a storage engine whose process is killed (H45, H47)", () => {
  for (const [name, engine, command] of children) {
    it(`keeps all acknowledged entries: ${name}`, async () => {
      const directory = temporaryDirectory();
      const terms: number[] = [0];
      for (const term of rounds) {
        const line = [...command(), engine, directory, `${term}`];
        const said = await killAfter(20 + 37 * term, line);
        await checkLeft(engine, directory, { said, terms, term });
      }
    });
  }
});
