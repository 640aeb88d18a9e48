/**
 * Clients that read and write shared keys through all members. All of their
 * operations are in one history.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import * as z from "zod";
import type { KvCluster } from "../kv/cluster.ts";
import {
  RegisterHistory,
  type RegisterInput,
  type Value,
} from "./register_history.ts";
import { sleep } from "../../support/waiting.ts";

/**
 * Flags that the members need. The check at the end of a run reads the changes
 * of the whole run.
 */
export const CLIENT_FLAGS: readonly string[] = ["--history", "10000000"];

/** Number of keys that the clients use at the same time. */
const KEYS = 4;
/** Number of operations after which a key is replaced by a new one. */
const KEY_OPERATIONS = 300;
/** Timeout of a request. The members respond before this time. */
const REQUEST_MS = 5_000;
/** How long the final reads are retried. */
const READ_MS = 30_000;
/** Time limit for reading the changes of a member. */
const CHANGES_MS = 30_000;
/** Average pause between two operations of a client. */
const PACE_MS = 20;
/** Pause between two attempts to write through each member. */
const PROBE_MS = 50;

/** The body of a response that reports an error. */
const refused = z.object({
  error: z.object({
    code: z.string(),
    message: z.string(),
    outcome: z.enum(["notAppended", "unknown"]).optional(),
  }),
});
const transaction = z.object({
  succeeded: z.boolean(),
  results: z.array(z.object({ value: z.base64().nullable().optional() })),
});

export class RegisterClients {
  readonly history: RegisterHistory = new RegisterHistory();
  /** How long each acknowledged write took, in milliseconds. */
  readonly latenciesMs: number[] = [];
  readonly #cluster: KvCluster;
  readonly #random: () => number;
  /** Responses that the server must never give. */
  readonly #violations: string[] = [];
  /** The latest value that a client knows, by key. */
  readonly #latest = new Map<string, Value>();
  readonly #running: Promise<unknown>[] = [];
  #serial = 0;
  #stopped = false;

  constructor(cluster: KvCluster, random: () => number) {
    this.#cluster = cluster;
    this.#random = random;
  }

  /** Starts clients that run until `stop` is called. */
  start(count: number): void {
    for (let i = 0; i < count; i++) this.#running.push(this.#work());
  }

  /** Stops the clients. Resolves when no request is in progress any more. */
  async stop(): Promise<void> {
    this.#stopped = true;
    await Promise.all(this.#running);
  }

  /**
   * Writes new keys until a member acknowledges one of them. Returns the
   * milliseconds from `sinceMs` until then, or `undefined` after `limitMs`.
   */
  async untilServed(
    members: readonly number[],
    { limitMs, sinceMs = performance.now() }: {
      readonly limitMs: number;
      readonly sinceMs?: number;
    },
  ): Promise<number | undefined> {
    const start = performance.now();
    let servedMs: number | undefined;
    const probe = async (member: number): Promise<void> => {
      const value = `${++this.#serial}`;
      const input = { type: "write", value } as const;
      const isServed = await this.#run(`probe/${value}`, input, member);
      if (isServed) servedMs ??= performance.now() - sinceMs;
    };
    while (servedMs === undefined && performance.now() - start < limitMs) {
      for (const id of members) this.#running.push(probe(id));
      await sleep(PROBE_MS);
    }
    return servedMs;
  }

  /**
   * Stops the clients, reads everything through every member, and returns all
   * violations of the guarantees.
   */
  async verify(): Promise<readonly string[]> {
    await this.stop();
    await this.#readKeys();
    await this.#readChanges();
    return [...this.#violations, ...this.history.check()];
  }

  async #readKeys(): Promise<void> {
    const deadline = performance.now() + READ_MS;
    const read = async (key: string, id: number) => {
      // If the machine pauses, an election can delay the read.
      while (!await this.#run(key, { type: "read" }, id)) {
        if (performance.now() >= deadline) return false;
        await sleep(PROBE_MS);
      }
      return true;
    };
    for (const key of this.history.keys) {
      const reads = this.#cluster.ids.map((id) => read(key, id));
      if ((await Promise.all(reads)).every(Boolean)) continue;
      this.#violations.push(`a member did not return ${key} at the end`);
    }
  }

  /** Checks that all members have applied the same changes, each one once. */
  async #readChanges(): Promise<void> {
    // Writes with an unknown outcome may still take effect.
    await this.#cluster.quiet();
    const { ids } = this.#cluster;
    const [changes = "", ...others] = await Promise.all(
      ids.map((id) => readChanges(this.#cluster.url(id))),
    );
    if (others.some((other) => other !== changes)) {
      this.#violations.push("the members have applied different changes");
    }
    const stored = [...changes.matchAll(/"value":"(.*?)"/g)];
    this.#violations.push(
      ...this.history.checkStored(stored.map(([, value = ""]) => atob(value))),
    );
  }

  async #work(): Promise<void> {
    while (!this.#stopped) {
      const serial = ++this.#serial;
      const generation = Math.floor(serial / (KEYS * KEY_OPERATIONS));
      const key = `register/${generation}/${serial % KEYS}`;
      const { ids } = this.#cluster;
      // Choose from all members. Clients do not know which members are dead or
      // cut off.
      const member = ids[Math.floor(this.#random() * ids.length)] ?? 1;
      await this.#run(key, this.#drawInput(key, `${serial}`), member);
      await sleep(PACE_MS * this.#random() * 2);
    }
  }

  #drawInput(key: string, value: string): RegisterInput {
    const draw = this.#random();
    if (draw < 0.5) return { type: "read" };
    if (draw < 0.75) return { type: "write", value };
    const expected = this.#latest.get(key) ?? null;
    return { type: "compareAndSet", expected, value };
  }

  /** Runs an operation. Returns true if it returned a result. */
  async #run(
    key: string,
    input: RegisterInput,
    member: number,
  ): Promise<boolean> {
    const startMs = performance.now();
    const operation = this.history.begin(key, input);
    try {
      const response = await this.#request(key, input, member);
      const text = await response.text();
      const isMissing = response.status === 404 && input.type === "read";
      if (response.ok || isMissing) {
        const found = isMissing ? null : readResult(input, text);
        operation.returned(found);
        if (input.type !== "read") {
          this.latenciesMs.push(performance.now() - startMs);
        }
        const isStored = input.type === "write" ||
          input.type === "compareAndSet" && input.expected === found;
        this.#latest.set(key, isStored ? input.value : found ?? null);
        return true;
      }
      const { code, message, outcome } = refused.parse(JSON.parse(text)).error;
      if (outcome === "notAppended") operation.failed();
      if (response.status !== 503) {
        this.#violations.push(
          `${input.type} of ${key} failed with ${response.status} ${code}: ${message}`,
        );
      }
    } catch (error) {
      if (error instanceof z.ZodError || error instanceof SyntaxError) {
        this.#violations.push(
          `${input.type} of ${key}: unexpected response: ${error.message}`,
        );
      }
      // Otherwise the member did not respond, so the outcome is unknown.
    }
    if (input.type === "read") operation.failed();
    return false;
  }

  #request(
    key: string,
    input: RegisterInput,
    member: number,
  ): Promise<Response> {
    const url = this.#cluster.url(member);
    const signal = AbortSignal.timeout(REQUEST_MS);
    const keyUrl = `${url}/kv/${encodeURIComponent(key)}`;
    if (input.type === "read") return fetch(keyUrl, { signal });
    const { value } = input;
    if (input.type === "write") {
      return fetch(keyUrl, { method: "PUT", body: value, signal });
    }
    const { expected } = input;
    const body = JSON.stringify({
      if: [
        expected === null
          ? { key, exists: false }
          : { key, value: btoa(expected) },
      ],
      then: [{ put: key, value: btoa(value) }],
      else: [{ get: key }],
    });
    return fetch(`${url}/txn`, { method: "POST", body, signal });
  }
}

/** Returns all changes that a member has applied, as lines of JSON. */
async function readChanges(url: string): Promise<string> {
  const signal = AbortSignal.timeout(CHANGES_MS);
  let revision: string | null = null;
  // During an election, the member does not respond with a revision.
  while (revision === null) {
    const response = await fetch(`${url}/kv?limit=1`, { signal });
    await response.arrayBuffer();
    revision = response.headers.get("balsa-revision");
  }
  const last = `{"revision":${revision},`;
  const { body } = await fetch(`${url}/watch?from=0`, { signal });
  let text = "";
  for await (const part of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    text += part;
    if (text.endsWith("\n\n") && text.includes(last)) {
      // Leave out comments, which depend on the time.
      return (text.match(/^data: .*$/gm) ?? []).join("\n");
    }
  }
  throw new Error(`Cannot read all changes from ${url}: found ${text}`);
}

/** Returns the value that an operation found; `undefined` for a write. */
function readResult(input: RegisterInput, text: string): Value | undefined {
  if (input.type === "read") return text;
  if (input.type === "write") return undefined;
  const { succeeded, results } = transaction.parse(JSON.parse(text));
  if (succeeded) return input.expected;
  const value = results[0]?.value ?? null;
  return value === null ? null : Buffer.from(value, "base64").toString();
}
