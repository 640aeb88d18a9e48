/**
 * Clients that read and write shared keys through all members. All of their
 * operations are in one history.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { isDeepStrictEqual } from "node:util";
import { createParser } from "eventsource-parser";
import * as z from "zod";
import type { KvCluster } from "../e2e/examples/kv/cluster.ts";
import {
  RegisterHistory,
  type RegisterInput,
  type Value,
} from "./register_history.ts";
import { ownKey, RegisterValues } from "./register_values.ts";
import { BOUNDARY_SIZES, MIN_BYTES_WITH_ID } from "../checked_values.ts";
import { Random } from "../random.ts";
import { sleep, until } from "../waiting.ts";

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
/** Number of keys whose final reads run at the same time. */
const CONCURRENT_KEYS = 8;
/** Time limit for reading the changes of a member. */
const CHANGES_MS = 30_000;
/** Average pause between two operations of a client. */
const PACE_MS = 20;
/** Pause between two attempts to write through each member. */
const PROBE_MS = 50;
/**
 * Probes back off after this time, which exceeds the outage limits for an idle
 * machine. Otherwise, their backlog would keep CPU-starved members from recovering.
 */
const STEADY_PROBES_MS = 1_500;
const MAX_PROBE_MS = 1_000;

/** Two values of this size, as base64, fit into the body of a transaction. */
const MAX_SWAP_BYTES = 350_000;

/** The body of a response that reports an error. */
const refused = z.object({
  error: z.object({
    code: z.string(),
    message: z.string(),
    outcome: z.enum(["notAppended", "unknown"]).optional(),
  }),
});
const base64 = z.base64().transform((it) => Buffer.from(it, "base64"));
const transaction = z.object({
  succeeded: z.boolean(),
  results: z.array(z.object({ value: base64.optional() }).nullable()),
});
const change = z.object({
  changes: z.array(
    z.object({ key: z.string(), revision: z.int(), value: base64 }),
  ),
});

/** A write that a member has applied. */
interface Change {
  readonly key: string;
  readonly revision: number;
  readonly value: string;
}

/** The members that serve clients, which a witness does not. */
type Servers = Pick<KvCluster, "ids" | "quiet" | "url">;

export class RegisterClients {
  readonly history: RegisterHistory = new RegisterHistory();
  /** How long each acknowledged write took, in milliseconds. */
  readonly latenciesMs: number[] = [];
  /** The sizes of the intact values in the changes. Set by `verify`. */
  storedSizes: readonly number[] = [];
  readonly #cluster: Servers;
  readonly #random: () => number;
  readonly #values: RegisterValues;
  /** Responses that the server must never give. */
  readonly #violations: string[] = [];
  /** The latest value that a client knows, by key. */
  readonly #latest = new Map<string, Value>();
  readonly #running: Promise<unknown>[] = [];
  #serial = 0;
  #stopped = false;

  /** @param maxBytes The size of the largest values. */
  constructor(cluster: Servers, seed: number, maxBytes: number) {
    this.#cluster = cluster;
    const random = new Random(seed);
    this.#random = random.next;
    this.#values = new RegisterValues(random, maxBytes);
  }

  /** Writes a value of each boundary size, so that even a short run has them. */
  async writeBoundarySizes(): Promise<void> {
    for (const size of BOUNDARY_SIZES) {
      await until(() => this.writeOwnKey(size, this.#drawMember()), {
        what: `write ${size} bytes`,
      });
    }
  }

  /** Writes a new value to a new key. Returns true if it was acknowledged. */
  writeOwnKey(size: number, member: number): Promise<boolean> {
    const value = this.#values.create(size);
    return this.#run(ownKey(value), { type: "write", value }, member);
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
      const size = Math.floor(this.#random() * MIN_BYTES_WITH_ID);
      const isServed = await this.writeOwnKey(size, member);
      if (isServed) servedMs ??= performance.now() - sinceMs;
    };
    while (servedMs === undefined && performance.now() - start < limitMs) {
      for (const id of members) this.#running.push(probe(id));
      const lateMs = performance.now() - start - STEADY_PROBES_MS;
      await sleep(Math.min(Math.max(PROBE_MS, lateMs), MAX_PROBE_MS));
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
    return [
      ...this.#values.damage,
      ...this.#violations,
      ...this.history.check(),
    ];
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
    const keys = [...this.history.keys].values();
    await Promise.all(Array.from({ length: CONCURRENT_KEYS }, async () => {
      for (const key of keys) {
        const reads = this.#cluster.ids.map((id) => read(key, id));
        if ((await Promise.all(reads)).every(Boolean)) continue;
        this.#violations.push(`a member did not return ${key} at the end`);
      }
    }));
  }

  /** Checks that all members have applied the same changes, each one once. */
  async #readChanges(): Promise<void> {
    // Writes with an unknown outcome may still take effect.
    await this.#cluster.quiet();
    const { ids } = this.#cluster;
    const [changes = [], ...others] = await Promise.all(
      ids.map((id) => readChanges(this.#cluster.url(id), this.#values)),
    );
    if (others.some((other) => !isDeepStrictEqual(other, changes))) {
      this.#violations.push("the members have applied different changes");
    }
    const stored = changes.map(({ value }) => value);
    this.#violations.push(...this.history.checkStored(stored));
    this.storedSizes = stored.flatMap((it) => this.#values.sizeOf(it) ?? []);
  }

  async #work(): Promise<void> {
    while (!this.#stopped) {
      const serial = ++this.#serial;
      const generation = Math.floor(serial / (KEYS * KEY_OPERATIONS));
      const key = `register/${generation}/${serial % KEYS}`;
      await this.#run(key, this.#drawInput(key), this.#drawMember());
      await sleep(PACE_MS * this.#random() * 2);
    }
  }

  /** Clients do not know which members are dead or cut off. */
  #drawMember(): number {
    const { ids } = this.#cluster;
    return ids[Math.floor(this.#random() * ids.length)] ?? 1;
  }

  #drawInput(key: string): RegisterInput {
    const draw = this.#random();
    if (draw < 0.5) return { type: "read" };
    const value = this.#values.create();
    const expected = this.#latest.get(key) ?? null;
    const canSwap = [value, expected].every((it) =>
      it === null || (this.#values.sizeOf(it) ?? Infinity) <= MAX_SWAP_BYTES
    );
    return draw < 0.75 || !canSwap
      ? { type: "write", value }
      : { type: "compareAndSet", expected, value };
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
      const body = Buffer.from(await response.arrayBuffer());
      const isMissing = response.status === 404 && input.type === "read";
      if (response.ok || isMissing) {
        const found = isMissing ? null : this.#readResult(key, input, body);
        operation.returned(found);
        if (input.type !== "read") {
          this.latenciesMs.push(performance.now() - startMs);
        }
        const isStored = input.type === "write" ||
          input.type === "compareAndSet" && input.expected === found;
        this.#latest.set(key, isStored ? input.value : found ?? null);
        return true;
      }
      const { code, message, outcome } =
        refused.parse(JSON.parse(`${body}`)).error;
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
      const body = this.#values.bytesOf(value);
      return fetch(keyUrl, { method: "PUT", body, signal });
    }
    const encode = (it: string) =>
      Buffer.from(this.#values.bytesOf(it)).toString("base64");
    const { expected } = input;
    const body = JSON.stringify({
      if: [
        expected === null
          ? { key, exists: false }
          : { key, value: encode(expected) },
      ],
      then: [{ put: key, value: encode(value) }],
      else: [{ get: key }],
    });
    return fetch(`${url}/txn`, { method: "POST", body, signal });
  }

  /** Returns the value that an operation found; `undefined` for a write. */
  #readResult(
    key: string,
    input: RegisterInput,
    body: Buffer,
  ): Value | undefined {
    if (input.type === "read") return this.#values.identify(key, body);
    if (input.type === "write") return undefined;
    const { succeeded, results } = transaction.parse(JSON.parse(`${body}`));
    if (succeeded) return input.expected;
    const bytes = results[0]?.value;
    return bytes === undefined ? null : this.#values.identify(key, bytes);
  }
}

/** Returns all changes that a member has applied. */
async function readChanges(
  url: string,
  values: RegisterValues,
): Promise<Change[]> {
  const signal = AbortSignal.timeout(CHANGES_MS);
  let last: number | undefined;
  // During an election, the member does not respond with a revision.
  while (last === undefined) {
    const response = await fetch(`${url}/kv?prefix=none`, { signal });
    last = (await response.json()).revision;
  }
  const found: Change[] = [];
  const parser = createParser({
    onEvent({ data, event }) {
      if (event !== "change") return;
      const { changes } = change.parse(JSON.parse(data));
      for (const { key, revision, value } of changes) {
        found.push({ key, revision, value: values.identify(key, value) });
      }
    },
  });
  const { body } = await fetch(`${url}/watch?from=0`, { signal });
  for await (const text of body?.pipeThrough(new TextDecoderStream()) ?? []) {
    parser.feed(text);
    if ((found.at(-1)?.revision ?? 0) >= last) return found;
  }
  throw new Error(
    `Cannot read all changes from ${url}: found ${found.length}, expected ${last}`,
  );
}
