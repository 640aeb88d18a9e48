/**
 * The entry point of the processes that `main.ts` starts. A process runs a
 * baseline server, the load generator or a benchmark. There is only one entry
 * point, so that one bundle is enough for runtimes without TypeScript. Each
 * command loads only its own modules.
 *
 * @module
 */
import { join } from "node:path";
import process from "node:process";
import * as z from "zod";
import type { Served } from "./member_process.ts";

const count = z.int().min(0);
const seconds = z.number().positive();
const timed = z.object({ seconds });
const stored = z.object({ directory: z.string(), seconds });
const repeated = stored.extend({ rounds: count });
const group = repeated.extend({ members: count, roundTripMs: count });
const groups = repeated.extend({
  counts: z.array(count),
  quiesces: z.boolean(),
});
const following = z.object({ directory: z.string(), keepsData: z.boolean() });
const leading = following.extend({ followers: z.array(count) });
const load = z.object({
  work: z.enum(["write", "read", "stale", "mixed"]),
  port: count,
  inFlight: count.min(1).max(9_999),
  valueBytes: count,
  warmupSeconds: z.number().min(0),
  seconds,
  requests: count.optional(),
  run: count.max(999),
  pids: z.array(count),
});
const calls = z.object({
  writer: z.enum(["KvClient", "fetch"]),
  port: count,
  calls: count.min(1),
  seconds,
  run: count,
});
const content = z.object({
  directory: z.string(),
  entries: count,
  groups: count,
  bytes: count,
});

const medium = z.enum([
  ...["socket", "TcpTransport", "HttpTransport"] as const,
  ...["TLS socket", "TcpTransport, TLS", "HttpTransport, TLS"] as const,
]);
const receiving = z.object({ medium, seconds });
const sending = z.object({ medium, port: count });

const place = z.object({
  id: count,
  members: z.array(z.string()),
  directory: z.string(),
});

const FILE = "journal";

/** Runs a command. Benchmarks print a result and exit. Servers keep running. */
async function main(command: string, options: unknown): Promise<void> {
  switch (command) {
    case "core": {
      const { measureCore } = await import("./core.ts");
      return finish(measureCore(timed.parse(options).seconds));
    }
    case "hosts": {
      const { measureHosts } = await import("./hosts.ts");
      return finish(await measureHosts(timed.parse(options).seconds));
    }
    case "appends": {
      const { measureAppends } = await import("./appends.ts");
      const { directory, seconds } = stored.parse(options);
      return finish(await measureAppends(directory, seconds));
    }
    case "group": {
      const { measureGroup } = await import("./one_group.ts");
      return finish(await measureGroup(group.parse(options)));
    }
    case "groups": {
      const { measureGroups } = await import("./many_groups.ts");
      return finish(await measureGroups(groups.parse(options)));
    }
    case "fillLog": {
      const { fillLog } = await import("./openings.ts");
      return finish(await fillLog(content.parse(options)));
    }
    case "openLog": {
      const { measureOpening } = await import("./openings.ts");
      return finish(await measureOpening(content.parse(options)));
    }
    case "load": {
      const { measureLoad } = await import("./load.ts");
      return finish(await measureLoad(load.parse(options)));
    }
    case "calls": {
      const { measureCalls } = await import("./client.ts");
      return finish(await measureCalls(calls.parse(options)));
    }
    case "receiveFrames": {
      const { receiveFrames } = await import("./frames.ts");
      const { medium, seconds } = receiving.parse(options);
      const ready = (port: number) => tell("ready", port);
      return finish(await receiveFrames(medium, seconds, ready));
    }
    case "sendFrames": {
      const { sendFrames } = await import("./frames.ts");
      const { medium, port } = sending.parse(options);
      return await sendFrames(medium, port);
    }
    case "library": {
      const { FORMS, serveLibrary } = await import("./library_cluster.ts");
      const setup = z.object({ directory: z.string(), form: z.enum(FORMS) })
        .parse(options);
      return await serveLibrary(setup, (figures) => tell("reply", figures));
    }
    case "nullFollower": {
      const { startNullFollower } = await import("./null_replicated.ts");
      const { directory, ...setup } = following.parse(options);
      const port = await startNullFollower(join(directory, FILE), setup);
      return tell("ready", port);
    }
    case "nullLeader": {
      const { startNullLeader } = await import("./null_replicated.ts");
      const { directory, followers, ...setup } = leading.parse(options);
      const path = join(directory, FILE);
      const port = await startNullLeader(path, followers, setup);
      return tell("ready", port);
    }
    case "sampleMember": {
      const { FORMS, SAMPLES, startSample } = await import(
        "./sample_machines.ts"
      );
      const setup = z
        .object({ place, sample: z.enum(SAMPLES), form: z.enum(FORMS) })
        .parse(options);
      return await serve(() => startSample(setup.place, setup));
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
