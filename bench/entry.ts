/**
 * The entry point of the processes that `main.ts` starts. A process runs a
 * member, a whole cluster or the HTTP load generator. There is only one entry
 * point, so that one bundle is enough for runtimes without TypeScript. Each
 * command loads only its own modules.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import type { Served } from "./member_process.ts";

const count = z.int().min(0);
const seconds = z.number().positive();
const load = z.object({
  work: z.enum(["write", "read", "stale"]),
  ports: z.array(count).min(1),
  inFlight: count.min(1).max(9_999),
  valueBytes: count,
  warmupSeconds: z.number().min(0),
  seconds,
  requests: count.optional(),
  run: count.max(999),
  pids: z.array(count),
});
const place = z.object({
  id: count,
  members: z.array(z.string()),
  directory: z.string(),
});

/** Runs a command. Benchmarks print a result and exit. Servers keep running. */
async function main(command: string, options: unknown): Promise<void> {
  switch (command) {
    case "load": {
      const { measureLoad } = await import("./load.ts");
      return finish(await measureLoad(load.parse(options)));
    }
    case "library": {
      const { measureCommands } = await import("./library_cluster.ts");
      const setup = z.object({
        directory: z.string(),
        inFlight: count,
        valueBytes: count,
        warmupCalls: count,
        seconds,
      }).parse(options);
      return finish(await measureCommands(setup));
    }
    case "largeMember": {
      const { KEYS, startLarge } = await import("./large_machine.ts");
      const setup = z
        .object({ place, keys: z.enum(KEYS), version: z.literal([1, 2]) })
        .parse(options);
      return await serve(() => startLarge(setup.place, setup));
    }
    default:
      throw new Error(`Cannot run a benchmark: unknown command "${command}"`);
  }
}

async function serve(start: () => Promise<Served>): Promise<void> {
  const { serveMember } = await import("./member_process.ts");
  await serveMember(start, (result) => tell("reply", result));
}

/** Prints a line that the parent process waits for. */
function tell(word: string, value: unknown): void {
  process.stdout.write(`${word} ${JSON.stringify(value)}\n`);
}

/** Prints the result, and exits once the output is written. */
function finish(result: unknown): void {
  process.stdout.write(`result ${JSON.stringify(result)}\n`, () => {
    process.exit(0);
  });
}

const [command = "", options = "{}"] = process.argv.slice(2);
await main(command, JSON.parse(options));
