/**
 * Producers, workers, a feed reader and live queries, each with its own remote client.
 *
 * @module
 */
import {
  type ClientFor,
  connect,
  HandlerError,
  isRaftError,
  type RemoteCommandOptions,
} from "@balsa/raft/client";
import { equal } from "@std/assert";
import type { Job, newQueue } from "../../../examples/job_queue/machine.ts";
import { Random } from "../../support/random.ts";
import { sleep, until } from "../../support/waiting.ts";
import type { Servers } from "../../support/e2e/examples/job_queue/servers.ts";
import type { Stats } from "../../support/e2e/examples/job_queue/history.ts";
import { type Drained, type Failure, Ledger } from "./ledger.ts";

type Queue = ClientFor<typeof newQueue>;

const PRODUCERS = 2;
const WORKERS = 3;
const SUBSCRIBERS = 3;
/** The mean pause of a producer. */
const PAUSE_MS = 250;
/** Dead letters stay forever, so they must be too rare to look like a leak. */
const POISON_EVERY = 500;
const LONG_TIMEOUT = { timeoutMs: 60_000 };

export class Load {
  readonly ledger: Ledger = new Ledger();
  /** How often calls have failed in each way that a fault can explain. */
  readonly failures: Record<string, number> = {};
  /** The responses that no fault can explain. */
  readonly violations: string[] = [];
  isWorking = true;
  /** When the latest purge ended, or `Infinity` while one runs. */
  purgeEndMs = 0;
  readonly #servers: Servers;
  readonly #random: Random;
  readonly #running: Promise<void>[] = [];
  readonly #reading = new AbortController();
  /** The latest result of each subscriber's live query. */
  readonly #liveStats: Stats[] = [];
  #isStopped = false;
  #jobs = 0;

  constructor(servers: Servers, seed: number) {
    this.#servers = servers;
    this.#random = new Random(seed);
  }

  async start(): Promise<void> {
    void this.#follow(
      await this.#connect().queries.cursor(undefined, LONG_TIMEOUT),
    );
    for (let i = 0; i < SUBSCRIBERS; i++) void this.#subscribe(i);
    for (let i = 0; i < PRODUCERS + WORKERS; i++) {
      this.#running.push(this.#run(i < PRODUCERS));
    }
  }

  readStats(): ReturnType<Queue["queries"]["stats"]> {
    return this.#connect().queries.stats(undefined, LONG_TIMEOUT);
  }

  /** Waits until workers have finished some more jobs. */
  async progress(): Promise<void> {
    const { acks } = this.ledger;
    const from = acks.length;
    await this.#servers.until(
      "finish jobs",
      () => acks.slice(from).filter((it) => it.outcome === "ok").length >= 5,
    );
  }

  /** Stops the producers and empties the queue. */
  async drain(): Promise<Drained> {
    this.#isStopped = true;
    await Promise.all(this.#running);
    const queue = this.#connect();
    const stats = await until(async () => {
      if (await this.#work(queue)) return false;
      const stats = await this.readStats();
      return stats.ready + stats.claimed === 0 && stats;
    }, { what: "empty the queue", limitMs: 300_000, everyMs: 20 });
    const dead: Job[] = [];
    let after: string | undefined;
    do {
      const page = await queue.queries.list(
        { status: "dead", after },
        LONG_TIMEOUT,
      );
      dead.push(...page.entries.map(([, job]) => job));
      after = page.next;
    } while (after !== undefined);
    return { stats, dead };
  }

  async finishLiveQueries({ stats }: Drained): Promise<void> {
    await until(
      () => equal(this.#liveStats, Array(SUBSCRIBERS).fill(stats)),
      { what: "see the final result of each live query", everyMs: 200 },
    );
  }

  /** Reads the feed to its end, and stops all readers. */
  async finishFeed({ stats }: Drained): Promise<void> {
    const { ledger } = this;
    await until(
      () =>
        ledger.ids("done").length >= stats.done &&
        ledger.ids("dead").length >= stats.dead,
      { what: "read the whole feed", everyMs: 200 },
    ).finally(() => this.#reading.abort());
  }

  #connect(): Queue {
    const urls = this.#servers.members.map(({ url }) => `${url}/rpc`);
    return connect<typeof newQueue>(urls);
  }

  async #run(isProducer: boolean): Promise<void> {
    const queue = this.#connect();
    while (!this.#isStopped) {
      if (isProducer) {
        await this.#add(queue);
        await sleep(this.#random.below(2 * PAUSE_MS));
      } else if (!this.isWorking || !await this.#work(queue)) {
        await sleep(4 * PAUSE_MS);
      }
    }
  }

  async #add({ commands }: Queue): Promise<void> {
    const number = this.#jobs++;
    // No body is part of another, so that a search of the files is exact.
    const body = `${number % POISON_EVERY === 0 ? "poison" : "job"}(${number})`;
    const result = await this.#call((it) => commands.add({ body }, it));
    this.ledger.adds.set(body, result);
  }

  /** Returns true if there was a job. Leaves some jobs to their timers. */
  async #work({ commands }: Queue): Promise<boolean> {
    const input = { visibilityMs: 5_000 };
    let hasKey = false;
    const job = await this.#call((options) => {
      hasKey = options.idempotencyKey !== undefined;
      return commands.claim(input, options);
    });
    if (job === "unknown") this.ledger.unknownClaims++;
    if (job === null || typeof job === "string") return false;
    this.ledger.claims.push(job);
    if (job.body.startsWith("poison") || this.#random.chance(0.05)) return true;
    const outcome = await this.#call((it) =>
      commands.ack(job, it).then(() => "ok" as const, (error) => {
        if (error instanceof HandlerError) return "late" as const;
        throw error;
      })
    );
    this.ledger.acks.push({ id: job.id, outcome });
    if (outcome === "ok" && !hasKey && job.attempts === 1) {
      this.ledger.erasable.push(job.body);
    }
    return true;
  }

  /** A call with a key is repeated if it fails, and sometimes if it succeeds. */
  async #call<T>(
    send: (options: RemoteCommandOptions) => Promise<T>,
  ): Promise<T | Failure> {
    const attempt = (options: RemoteCommandOptions) => {
      const startMs = performance.now();
      return send(options).catch((error) =>
        this.#recordFailure(error, startMs < this.purgeEndMs)
      );
    };
    if (this.#random.chance(0.6)) return await attempt({});
    const idempotencyKey = crypto.randomUUID();
    const first = await attempt({ idempotencyKey, timeoutMs: 1_000 });
    if (!isFailure(first) && this.#random.chance(0.9)) return first;
    const second = await attempt({ idempotencyKey, ...LONG_TIMEOUT });
    if (first === "refused") return second;
    if (isFailure(second)) return first;
    if (first !== "unknown" && !equal(first, second)) {
      this.violations.push(`one key gave ${JSON.stringify([first, second])}`);
    }
    return second;
  }

  #recordFailure(error: unknown, overlapsPurge = false): Failure {
    // A lagging follower installs a snapshot without the purged results.
    const isErased = overlapsPurge && isRaftError(error, "sessionExpired");
    if (!isRaftError(error) || !(error.retryable || isErased)) {
      this.violations.push(`${new Date().toISOString()} ${error}`);
      return "unknown";
    }
    const kind = `${error.code} ${error.outcome}`;
    this.failures[kind] = (this.failures[kind] ?? 0) + 1;
    return error.outcome === "unknown" ? "unknown" : "refused";
  }

  /** Resubscribes now and then, so that a leaked subscription would show. */
  async #subscribe(subscriber: number): Promise<void> {
    const { signal } = this.#reading;
    const { live } = this.#connect();
    while (!signal.aborted) {
      try {
        for await (const stats of live.stats(undefined, { signal })) {
          const previous = this.#liveStats[subscriber] ?? stats;
          if (stats.done < previous.done || stats.dead < previous.dead) {
            const results = JSON.stringify([previous, stats]);
            this.violations.push(`a live query went back: ${results}`);
          }
          this.#liveStats[subscriber] = stats;
          if (subscriber > 0 && this.#random.chance(0.05)) break;
        }
      } catch (error) {
        // A live query reports an outage, like a call.
        this.#recordFailure(error);
        await sleep(4 * PAUSE_MS);
      }
    }
  }

  async #follow(after: string): Promise<void> {
    const { signal } = this.#reading;
    try {
      for await (const { event } of this.#connect().watch({ after, signal })) {
        this.ledger.events.push(event);
      }
    } catch (error) {
      if (!signal.aborted) this.violations.push(`the feed ended: ${error}`);
    }
  }
}

function isFailure(result: unknown): result is Failure {
  return result === "unknown" || result === "refused";
}
