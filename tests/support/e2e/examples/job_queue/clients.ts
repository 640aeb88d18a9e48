/**
 * Producers and workers that use the job queue over HTTP, and record what they
 * see. They send plain JSON, and never twice: the retries of `connect` would
 * hide the failed requests that these tests look for.
 *
 * @module
 */
import type { Page } from "@balsa/raft";
import type { Claim } from "../../../../../examples/job_queue/machine.ts";
import { Random } from "../../../random.ts";
import { sleep } from "../../../waiting.ts";
import { Connection } from "../../balancer.ts";
import {
  type Call,
  QueueHistory,
  type SeenJob,
  type Stats,
} from "./history.ts";
import type { Server, Servers } from "./servers.ts";

const CLIENTS = 3;
/** The longest pause of a client between two requests. */
const PAUSE_MS = 200;
const VISIBILITY_MS = 700;
/** How long the load balancer caches a `/readyz` response. */
const CHECK_MS = 300;
/** A server closes idle connections much later. */
const IDLE_MS = 1_000;
/** Much longer than the timeouts of a member. */
const RESPONSE_MS = 60_000;

/** The clients of a cluster, behind a load balancer. */
export class Clients {
  history: QueueHistory = new QueueHistory();
  /** The number of requests that have succeeded. */
  successes = 0;
  /** The requests that have failed in a way that a fault can explain. */
  readonly failures: string[] = [];
  /** The responses that no fault can explain. */
  readonly violations: string[] = [];
  readonly #servers: Servers;
  readonly #random: Random;
  readonly #carelessness: number;
  /** For each server, the time until which it counts as ready. */
  readonly #readyUntil = new Map<Server, number>();
  readonly #idle = new Map<
    Server,
    { connection: Connection; until: number }[]
  >();
  #running: Promise<void>[] = [];
  #isStopped = true;
  #jobs = 0;

  /**
   * @param carelessness The share of the requests that bypass the load balancer,
   *   and so also reach members that have not caught up.
   */
  constructor(servers: Servers, seed: number, carelessness: number) {
    this.#servers = servers;
    this.#random = new Random(seed);
    this.#carelessness = carelessness;
  }

  start(): void {
    this.#isStopped = false;
    this.#running = Array.from({ length: CLIENTS }, () => this.#run());
  }

  /** Waits for the running requests, and sends no further ones. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    await Promise.all(this.#running);
    for (const { connection } of [...this.#idle.values()].flat()) {
      connection.end();
    }
  }

  /** Waits until some more requests have succeeded. */
  async progress(count = 8): Promise<void> {
    const goal = this.successes + count;
    const isReached = () => this.successes >= goal;
    await this.#servers.until("serve the clients", isReached, 20);
  }

  /** Reads until it succeeds, and leaves this out of the history. */
  read<T>(query: string, input?: unknown): Promise<T> {
    const send = () => this.#send<T>(query, input);
    return this.#servers.until(`read ${query}`, send);
  }

  /** Stops the clients, empties the queue, and returns the dead letters. */
  async drain(): Promise<SeenJob[]> {
    await this.stop();
    await this.#servers.until("empty the queue", async () => {
      while (await this.#claim(1));
      const stats = await this.#stats();
      return stats?.ready === 0 && stats.claimed === 0;
    });
    const dead: SeenJob[] = [];
    let after: string | undefined;
    do {
      const page: Page<number, SeenJob, string> = await this.read("list", {
        status: "dead",
        after,
      });
      dead.push(...page.entries.map(([, job]) => job));
      after = page.next;
    } while (after !== undefined);
    return dead;
  }

  async #run(): Promise<void> {
    while (!this.#isStopped) {
      const draw = this.#random.next();
      if (draw < 0.45) await this.#add();
      else if (draw < 0.8) await this.#work();
      else await this.#stats();
      await sleep(this.#random.below(PAUSE_MS));
    }
  }

  async #add(): Promise<void> {
    const call: Call = { type: "add", body: `job-${++this.#jobs}` };
    const body = { body: call.body, maxAttempts: 1 };
    const added = await this.#send<number>("add", body, call);
    if (added !== undefined) call.result = added;
  }

  async #work(): Promise<void> {
    const job = await this.#claim(VISIBILITY_MS);
    if (!job) return;
    const call: Call = { type: "ack", id: job.id };
    const refusal = await this.#send<object | null>("ack", job, call);
    if (refusal !== undefined) call.result = refusal === null;
  }

  async #claim(visibilityMs: number): Promise<Claim | null | undefined> {
    const call: Call = { type: "claim" };
    const job = await this.#send<Claim | null>(
      "claim",
      { visibilityMs },
      call,
    );
    if (job !== undefined) call.result = job;
    return job;
  }

  async #stats(): Promise<Stats | undefined> {
    const call: Call = { type: "stats" };
    const stats = await this.#send<Stats>("stats", undefined, call);
    if (stats !== undefined) call.result = stats;
    return stats;
  }

  /** Returns the value or refusal, `null` for neither, or `undefined` after a failure. */
  async #send<T>(
    name: string,
    input: unknown,
    call?: Call,
  ): Promise<T | undefined> {
    const server = await this.#choose();
    if (server === undefined) return undefined;
    const begun = call && this.history.begin(call);
    const what = `${name} on server ${server.id}`;
    try {
      const { body: text, status } = await this.#exchange(
        server,
        "/rpc/v1",
        { name, input },
      );
      if (status < 300 || status === 422 && call?.type === "ack") {
        begun?.returned();
        this.successes++;
        const { error, value = null } = JSON.parse(text);
        return error ?? value;
      }
      const list = status === 503 ? this.failures : this.violations;
      list.push(`${what}: ${status} ${text}`);
      if (text.includes('"outcome":"notAppended"')) begun?.failed();
    } catch (error) {
      this.failures.push(`${what}: ${error}`);
      if (Object(error).cause?.code === "ECONNREFUSED") begun?.failed();
    }
    return undefined;
  }

  /** Returns a random member that is ready, if there is one. */
  async #choose(): Promise<Server | undefined> {
    const isCareless = this.#random.chance(this.#carelessness);
    const left = [...this.#servers.members];
    while (left.length > 0) {
      const [server] = left.splice(this.#random.below(left.length), 1);
      if (server && (isCareless || await this.#isReady(server))) return server;
    }
    this.failures.push("no member is ready");
    return undefined;
  }

  async #isReady(server: Server): Promise<boolean> {
    // The time counts from the request, so that a pause of this process cannot
    // make an old response look new.
    while (performance.now() > (this.#readyUntil.get(server) ?? 0)) {
      const validUntil = performance.now() + CHECK_MS;
      const isReady = await this.#exchange(server, "/admin/readyz")
        .then(({ status }) => status === 200, () => false);
      if (!isReady) return false;
      this.#readyUntil.set(server, validUntil);
    }
    return true;
  }

  /**
   * Writes to the socket directly, because on Deno `fetch` and `node:http`
   * silently resend a request if a reused connection breaks.
   */
  async #exchange(server: Server, path: string, body?: object) {
    const { host, port } = new URL(server.url);
    const idle = this.#idle.get(server) ?? [];
    this.#idle.set(server, idle);
    let last = idle.pop();
    while (
      last && !(last.connection.isOpen && performance.now() < last.until)
    ) {
      last.connection.end();
      last = idle.pop();
    }
    const connection = last?.connection ?? new Connection(Number(port));
    const text = body ? JSON.stringify(body) : "";
    const head = `${body ? "POST" : "GET"} ${path} HTTP/1.1\r\nHost: ${host}`;
    const sent = connection.send(
      `${head}\r\nContent-Type: application/json\r\nContent-Length: ${text.length}\r\n\r\n${text}`,
    );
    const timer = setTimeout(() => {
      this.violations.push(`${path} on server ${server.id} has no response`);
      connection.end();
    }, RESPONSE_MS);
    const response = await sent.finally(() => clearTimeout(timer));
    idle.push({ connection, until: performance.now() + IDLE_MS });
    return response;
  }
}
