/**
 * A member with a write-ahead log and TCP, for Deno, Bun and Node. Its arguments
 * are a release and the `StartOptions` as JSON. It stops when its input ends.
 *
 * @module
 */
import { writeFile } from "node:fs/promises";
import process from "node:process";
import { createInterface } from "node:readline";
import type { CommandOptions } from "../../../mod.ts";
import type {
  Failure,
  Operations,
  Output,
  Release,
  Request,
  StartOptions,
} from "./protocol.ts";
import { type Member, startRelease } from "./releases.ts";

function send(output: Output<unknown>): void {
  process.stdout.write(`${JSON.stringify(output)}\n`);
}

function failureOf(error: unknown): Failure {
  const { code, message, name } = Object(error);
  return { code, message, name };
}

function operationsOf(member: Member): Operations {
  const follow = async (after: number | string) => {
    for await (const item of member.watch({ after })) {
      send({ type: "item", item });
    }
  };
  return {
    status: () => Promise.resolve(member.status()),
    snapshot: () => member.snapshot(),
    lead: () => member.transferLeadership(member.id),
    backup: async (file) => writeFile(file, (await member.backup()).chunks()),
    watch: follow,
  };
}

async function serve(member: Member, request: Request): Promise<void> {
  const { attempt, id, input, name } = request;
  const api = {
    ...member.commands,
    ...member.queries,
    ...operationsOf(member),
  };
  const options: CommandOptions | undefined = attempt &&
    { session: member.session(attempt.client), sequence: attempt.sequence };
  try {
    const method = api[name];
    if (method === undefined) throw new RangeError(`There is no call ${name}`);
    const value = await Reflect.apply(method, api, [input, options]);
    send({ type: "result", id, value });
  } catch (error) {
    send({ type: "error", id, error: failureOf(error) });
  }
}

async function report(member: Member): Promise<void> {
  for await (const event of member.events()) send({ type: "event", event });
}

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
}, ({ code }) => send({ type: "warning", code }));
const reporting = report(member);
for await (const line of createInterface(process.stdin)) {
  serve(member, JSON.parse(line));
}
await member.stop();
await reporting;
