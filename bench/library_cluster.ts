/**
 * Three members in one process, whose machine adds up the lengths of the
 * commands. `go/raft.go` does the same with hashicorp/raft.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import {
  type CommittedCommand,
  defineMachine,
  type SnapshotSource,
  type StateMachine,
} from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";
import { freePorts } from "../tests/support/ports.ts";
import { figuresOf, type LoadFigures } from "./load.ts";
import type { Place } from "./member_process.ts";
import { jsonSnapshot, textOf } from "./sample_machines.ts";

/** How the machine is written and called. */
export const FORMS = [
  "class, propose",
  "defineMachine, propose",
  "defineMachine, commands",
] as const;
type Form = typeof FORMS[number];

const libraryLoad = z.object({
  inFlight: z.int(),
  seconds: z.number(),
  valueBytes: z.int(),
});
/** One measurement. */
export type LibraryLoad = z.infer<typeof libraryLoad>;

const bytes = z.instanceof(Uint8Array);

const newCounter = defineMachine({
  state: { total: 0 },
  commands: {
    add: { input: bytes, run: (state, data) => state.total += data.length },
  },
});

class Counter implements StateMachine<Uint8Array, number, null, number> {
  readonly command = bytes;
  #total = 0;

  apply(entries: readonly CommittedCommand<Uint8Array>[]): number[] {
    return entries.map(({ command }) => this.#total += command.length);
  }

  query(): number {
    return this.#total;
  }

  snapshot(): SnapshotSource {
    return jsonSnapshot(this.#total);
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    this.#total = JSON.parse(await textOf(chunks));
  }
}

interface Caller {
  readonly member: {
    readonly ready: Promise<unknown>;
    status(): { readonly role: string };
  };
  readonly call: (input: Uint8Array<ArrayBuffer>) => Promise<unknown>;
}

async function start(form: Form, place: Place): Promise<Caller> {
  if (form === "class, propose") {
    const member = await startMember({ ...place, machine: new Counter() });
    return { member, call: (input) => member.propose(input) };
  }
  const member = await startMember({ ...place, machine: newCounter() });
  return form === "defineMachine, propose"
    ? { member, call: (input) => member.propose({ name: "add", input }) }
    : { member, call: (input) => member.commands.add(input) };
}

/** Measures each load that arrives on standard input. */
export async function serveLibrary(
  { directory, form }: { readonly directory: string; readonly form: Form },
  reply: (figures: LoadFigures) => void,
): Promise<void> {
  const members = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const callers = await Promise.all(
    [1, 2, 3].map((id) =>
      start(form, { id, members, directory: join(directory, `${id}`) })
    ),
  );
  await Promise.all(callers.map(({ member }) => member.ready));
  for await (const line of createInterface({ input: process.stdin })) {
    const leader = callers.find((it) => it.member.status().role === "leader");
    if (leader === undefined) throw new Error("Cannot measure: no leader");
    reply(await measure(leader, libraryLoad.parse(JSON.parse(line))));
  }
  process.exit(0);
}

async function measure(
  { call }: Caller,
  { inFlight, seconds, valueBytes }: LibraryLoad,
): Promise<LoadFigures> {
  const command = new Uint8Array(valueBytes);
  const took: number[] = [];
  const before = process.cpuUsage();
  const startedAt = performance.now();
  await Promise.all(Array.from({ length: inFlight }, async () => {
    for (let last = startedAt; last < startedAt + 1_000 * seconds;) {
      await call(command);
      const now = performance.now();
      took.push(now - last);
      last = now;
    }
  }));
  const elapsed = (performance.now() - startedAt) / 1_000;
  const { system, user } = process.cpuUsage(before);
  return figuresOf({ failures: 0, took }, elapsed, (system + user) / 1_000);
}
