/**
 * A member with a write-ahead log and TCP, for Deno, Bun and Node. Its arguments
 * are a release and the `StartOptions` as JSON. It stops when its input ends.
 *
 * @module
 */
import { writeFile } from "node:fs/promises";
import process from "node:process";
import { notify, serveCalls } from "../rpc.ts";
import type {
  Attempt,
  Operations,
  Output,
  Release,
  StartOptions,
} from "./protocol.ts";
import { type Member, startRelease } from "./releases.ts";

function operationsOf(member: Member): Operations {
  const follow = async (after: string) => {
    for await (const item of member.watch({ after })) {
      notify<Output<unknown>>({ type: "item", item });
    }
  };
  return {
    status: () => Promise.resolve(member.status()),
    problems: () => Promise.resolve(member.problems()),
    snapshot: () => member.snapshot(),
    lead: () => member.transferLeadership(member.id),
    backup: async (file) => writeFile(file, (await member.backup()).chunks()),
    watch: follow,
  };
}

function call(member: Member, name: string, args: unknown[]): unknown {
  const [input, attempt] = args as [unknown, Attempt?];
  const api = {
    ...member.commands,
    ...member.queries,
    ...operationsOf(member),
  };
  return Reflect.get(api, name)(input, attempt ?? undefined);
}

async function report(member: Member): Promise<void> {
  for await (const event of member.events()) {
    notify<Output>({ type: "event", event });
  }
}

const MACHINE_PROBLEMS =
  /handlerBug|largeField|migrationFailed|timerFailed|undeclaredData/;
const log = {
  error: console.error,
  warn: console.warn,
  child: ({ event: code }: { event: string }) => ({
    error: console.error,
    warn: MACHINE_PROBLEMS.test(code)
      ? (line: string) =>
        line.includes(": resolved: ") ||
        notify<Output>({ type: "warning", code })
      : console.warn,
  }),
};

const [release, options]: [Release, StartOptions] = JSON.parse(
  process.argv[2] ?? "",
);
const member = await startRelease(release, {
  ...options,
  // A member counts as dead after an election timeout, which decides when a new
  // version begins. On a busy machine, a process can pause for a second or two.
  tuning: { tickMs: 20, electionTicks: 150, stateCheckMs: 50 },
  limits: { timeoutMs: 50_000 },
  // A member that has missed a snapshot's entries must then fetch the snapshot.
  snapshots: { trailing: 0 },
  log,
});
const reporting = report(member);
await serveCalls((name, args) => call(member, name, args));
await member.stop();
await reporting;
