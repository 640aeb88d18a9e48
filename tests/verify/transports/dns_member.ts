/**
 * A member that finds the others by a DNS name. It adds a word to the replicated
 * state, and then prints a {@linkcode Report} as JSON again and again. It ends
 * when its input ends.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { defineMachine } from "../../../mod.ts";
import { startMember } from "../../../src/member/mod.ts";
import { sleep } from "../../support/waiting.ts";

/** What a member knows. */
export interface Report {
  readonly id: number;
  readonly voters: readonly number[];
  readonly words: readonly string[];
}

const newWords = defineMachine({
  state: { words: {} as Record<string, true> },
  commands: {
    add: { input: z.string(), run: (state, word) => state.words[word] = true },
  },
  queries: { all: (state) => Object.keys(state.words).sort() },
});

process.stdin.on("end", () => process.exit()).resume();
const [name, ip, port, directory = ""] = process.argv.slice(2);
const member = await startMember({
  address: `${name}:${port}`,
  members: { dns: `queue:${port}`, expect: 3 },
  directory,
  machine: newWords(),
  secret: "a shared secret with 32 bytes or more",
  tcp: { listen: `${ip}:${port}` },
});
for (let isAdded = false;; await sleep(50)) {
  try {
    isAdded ||= await member.commands.add(`${ip}`);
    const words = await member.queries.all();
    const { conf: { voters }, id } = member.status();
    console.log(JSON.stringify({ id, voters, words } satisfies Report));
  } catch (error) {
    console.error(`${error}`);
  }
}
