/** Runs a worker in workerd, configured by the wrangler file of an example. */
import { assert } from "@std/assert";
import wrangler from "../../../examples/durable_objects/wrangler.json" with {
  type: "json",
};
import { type Miniflare, startMiniflare } from "../../support/e2e/miniflare.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { until } from "../../support/waiting.ts";
import type { counts } from "./probe.ts";

/** workerd unloads an object after 10 s without work. */
const HIBERNATION_MS = 13_000;

/** A compatibility date that turns `nodejs_compat` on, unlike the example's. */
export const WITH_NODE = { compatibilityDate: "2026-12-01" };

interface Options {
  readonly port?: number;
  readonly compatibilityDate?: string;
  readonly r2Buckets?: string[];
}

/** A workerd process whose objects keep their data across restarts. */
export class Workerd implements AsyncDisposable {
  /** Everything that the worker has logged. */
  output = "";
  readonly #script: string;
  readonly #options: Options;
  readonly #folder = temporaryDirectory();
  #process: Miniflare;

  constructor(
    script: string,
    variables: object = {},
    options: Options = {},
  ) {
    this.#script = script;
    this.#options = options;
    this.#process = this.#start(variables);
  }

  /** Kills the process, and starts another one. */
  async restart(variables: object = {}): Promise<void> {
    await this.#process.dispose();
    this.#process = this.#start(variables);
    await this.#process.ready;
  }

  url(): Promise<URL> {
    return this.#process.ready;
  }

  async fetch(path: string, init?: RequestInit): Promise<Response> {
    return await fetch(new URL(path, await this.url()), init);
  }

  /** Returns the JSON of a response. With `body`, the request is a POST. */
  async json<T>(path: string, body?: unknown): Promise<T> {
    // Deno would silently repeat a POST on a connection that workerd has closed.
    const headers = { connection: "close" };
    const response = await this.fetch(
      path,
      body === undefined
        ? { headers }
        : { headers, method: "POST", body: JSON.stringify(body) },
    );
    const text = await response.text();
    assert(response.ok, `${text}\n${this.output}`);
    return JSON.parse(text);
  }

  counts(): Promise<typeof counts> {
    return this.json("/counts");
  }

  /** Waits until no timer has fired and no message was sent for `quietMs`. */
  async untilQuiet(
    quietMs = HIBERNATION_MS,
  ): Promise<{ readonly lastActiveAt: number }> {
    let [last, lastActiveAt] = ["", 0];
    await until(async () => {
      const current = JSON.stringify(await this.counts());
      if (current !== last) [last, lastActiveAt] = [current, performance.now()];
      return performance.now() - lastActiveAt > quietMs;
    }, {
      what: "wait for idle objects",
      everyMs: 500,
      limitMs: 60_000 + quietMs,
    });
    return { lastActiveAt };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#process.dispose();
  }

  #start(bindings: object): Miniflare {
    const objects = wrangler.durable_objects.bindings.map((it) => [it.name, {
      className: it.class_name,
      useSQLite: wrangler.migrations.some((one) =>
        one.new_sqlite_classes.includes(it.class_name)
      ),
    }]);
    return startMiniflare({
      modules: [{
        type: "ESModule",
        path: "worker.js",
        contents: this.#script,
      }],
      compatibilityDate: wrangler.compatibility_date,
      ...this.#options,
      durableObjects: Object.fromEntries(objects),
      resourcePersistencePath: this.#folder,
      bindings,
      cf: false,
      handleStructuredLogs: ({ level, message }) => {
        this.output += `${level}: ${message}\n`;
      },
    });
  }
}
