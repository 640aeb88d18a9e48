/**
 * The load generator for HTTP. It keeps a number of requests in flight and needs
 * little CPU time itself. It runs in a separate process. `measureCalls` does the same
 * for functions.
 *
 * @module
 */
import process from "node:process";
import { sleep } from "../src/util/timers.ts";
import { processorMs } from "../tests/support/processes.ts";
import { Connection, KEY_LENGTH, type Kind } from "./requests.ts";
import { percentile } from "./stats.ts";

/** Options of the load generator. */
export interface LoadOptions {
  readonly work: Kind;
  /** Ports on this host, over which the connections are spread. */
  readonly ports: readonly number[];
  readonly inFlight: number;
  readonly valueBytes: number;
  /** Duration of the load before the measurement, in seconds. */
  readonly warmupSeconds: number;
  readonly seconds: number;
  /** The load ends early after this number of requests. */
  readonly requests?: number | undefined;
  /** Number of this run, below 1000. It makes the keys of each run unique. */
  readonly run: number;
  /** Process ids of the members, beginning with the leader. */
  readonly pids: readonly number[];
}

/** Results of a run. */
export interface LoadFigures {
  readonly perSecond: number;
  /** Number of requests that the server refused. */
  readonly failures: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** CPU time of each process per request. Empty if it is unknown. */
  readonly cpuUs: readonly number[];
}

interface Run {
  isMeasuring: boolean;
  isOver: boolean;
  /** Number of requests that are still to send. */
  left: number;
  failures: number;
  readonly took: number[];
}

/** Number of keys that all clients together read. */
const READ_KEYS = 1_024;

/** Sends load to a server and measures the responses. */
export async function measureLoad(options: LoadOptions): Promise<LoadFigures> {
  const { inFlight, pids, ports, valueBytes } = options;
  const connections = await Promise.all(
    Array.from(
      { length: inFlight },
      async (_, at) => {
        const port = ports[at % ports.length] as number;
        return new Connection(await Deno.connect({ port }), valueBytes);
      },
    ),
  );
  const run: Run = {
    isMeasuring: false,
    isOver: false,
    left: options.requests ?? Infinity,
    failures: 0,
    took: [],
  };
  const clients = connections.map((connection, at) =>
    new Client(connection, at, options, run)
  );
  await Promise.all(clients.map((client) => client.createKeys()));
  const finished = Promise.all(clients.map((client) => client.work()));
  await sleep(1_000 * options.warmupSeconds);
  run.isMeasuring = true;
  const startedAt = performance.now();
  const usedMs = watchCpu(pids);
  await Promise.race([sleep(1_000 * options.seconds), finished]);
  // Like the Go client, this counts the requests that are still in flight.
  run.isOver = true;
  await finished;
  const seconds = (performance.now() - startedAt) / 1_000;
  return summarizeLoad(run, seconds, usedMs());
}

/**
 * Returns a function that tells each process's CPU time from now on, in
 * milliseconds. Only Linux provides it; elsewhere, the list is empty.
 */
export function watchCpu(pids: readonly number[]): () => number[] {
  const read = () => pids.flatMap((pid) => processorMs([pid]) ?? []);
  const before = read();
  return () => read().map((ms, at) => ms - (before[at] ?? 0));
}

function fail(problem: string): never {
  throw new Error(`Cannot measure: ${problem}`);
}

/** Sends one request after the other. */
class Client {
  readonly #connection: Connection;
  /** The beginning of all keys of this client. */
  readonly #prefix: string;
  /**
   * The client reads this number of keys. If it only writes,
   * each write has a new key.
   */
  readonly #keys: number;
  readonly #kind: Kind;
  readonly #run: Run;

  constructor(
    connection: Connection,
    client: number,
    { inFlight, run, work }: LoadOptions,
    state: Run,
  ) {
    this.#connection = connection;
    const numbers = `${run}`.padStart(3, "0") + `${client}`.padStart(4, "0");
    this.#prefix = `k${numbers}`;
    this.#keys = work === "write" ? Infinity : Math.ceil(READ_KEYS / inFlight);
    this.#kind = work;
    this.#run = state;
  }

  /** Creates the keys that this client reads. */
  async createKeys(): Promise<void> {
    if (this.#keys === Infinity) return;
    for (let at = 0; at < this.#keys; at++) await this.#send("write", at);
  }

  async work(): Promise<void> {
    const run = this.#run;
    for (let at = 0; !run.isOver && run.left > 0; at++) {
      run.left--;
      const startedAt = performance.now();
      const isOk = await this.#send(this.#kind, at % this.#keys);
      if (!run.isMeasuring) continue;
      if (isOk) run.took.push(performance.now() - startedAt);
      else run.failures++;
    }
  }

  #send(kind: Kind, at: number): Promise<boolean> {
    const digits = KEY_LENGTH - this.#prefix.length;
    const key = this.#prefix + `${at}`.padStart(digits, "0");
    return this.#connection.send(kind, key);
  }
}

/**
 * Lets each caller make one call after the other until a limit is reached. The
 * CPU time is that of this process.
 */
export async function measureCalls(
  callers: readonly (() => Promise<unknown>)[],
  { count = Infinity, seconds = Infinity }: {
    count?: number;
    seconds?: number;
  },
): Promise<LoadFigures> {
  const took: number[] = [];
  const before = process.cpuUsage();
  const startedAt = performance.now();
  const endAt = startedAt + 1_000 * seconds;
  await Promise.all(callers.map(async (call) => {
    for (let last = performance.now(); last < endAt && count-- > 0;) {
      await call();
      const now = performance.now();
      took.push(now - last);
      last = now;
    }
  }));
  const elapsed = (performance.now() - startedAt) / 1_000;
  const { system, user } = process.cpuUsage(before);
  const cpuMs = (system + user) / 1_000;
  return summarizeLoad({ failures: 0, took }, elapsed, [cpuMs]);
}

/** Returns the results of a run from the durations of its requests. */
function summarizeLoad(
  { failures, took }: Pick<Run, "failures" | "took">,
  seconds: number,
  cpuMs: readonly number[],
): LoadFigures {
  if (took.length === 0) fail(`no request succeeded, ${failures} failed`);
  const sorted = Float64Array.from(took).sort();
  return {
    perSecond: took.length / seconds,
    failures,
    p50Ms: percentile(sorted, 50),
    p99Ms: percentile(sorted, 99),
    cpuUs: cpuMs.map((ms) => 1_000 * ms / took.length),
  };
}
