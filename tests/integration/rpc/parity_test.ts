/** A program has the same results on a member and through a client. */
import { createHash } from "node:crypto";
import { it } from "node:test";
import { isDeepStrictEqual } from "node:util";
import { assertEquals } from "@std/assert";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { MemoryNetwork, MemoryStorage } from "../../../src/testing/mod.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { scaled } from "../../support/effort.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { Random } from "../../support/random.ts";
import {
  BUG,
  type Call,
  describe,
  EXPOSED,
  generateProgram,
  MAX_ENTRY_BYTES,
  newStore,
  type Round,
} from "../../support/rpc/programs.ts";
import { HOSTS, position, URLS } from "../../support/rpc/world.ts";
import { sleep } from "../../support/waiting.ts";

const CALLER = "ada";
const KEYED = " with a key";
const MAX_DELAY_MS = 12;
/** Long enough for every live query to show the latest state. */
const SETTLE_MS = 300;

type Methods<T> = Record<string, (input?: unknown, options?: object) => T>;

/** What a member and a client have in common. */
interface Service {
  readonly commands: Methods<Promise<unknown>>;
  readonly queries: Methods<Promise<unknown>>;
  readonly live: Methods<AsyncIterable<unknown>>;
  watch(options: object): AsyncIterable<{ event: unknown }>;
}

/** A value in `text`, or an error whose other properties are in `text`. */
interface Observation {
  readonly text: string;
  readonly name?: string;
  readonly code?: unknown;
  readonly message?: string;
  readonly outcome?: string;
}

interface Comparison {
  readonly label: string;
  readonly member: Observation;
  readonly client: Observation;
}

type Observations = Map<string, Observation>;

const NOTHING: Observation = { text: "nothing" };

/** A digest stands for the end of a long text. */
function show(value: unknown): Observation {
  const text = describe(value);
  if (text.length <= 500) return { text };
  const digest = createHash("sha1").update(text).digest("hex");
  return { text: `${text.slice(0, 500)}… ${digest}` };
}

function showError(error: unknown): Observation {
  const { code, data, issues, message, name, outcome, retryable } = Object(
    error,
  );
  return { name, code, message, outcome, ...show({ retryable, issues, data }) };
}

/** Balsa's messages that quote a handler's data. */
const QUOTES_DATA = /^Cannot (?:encode|select)/;

/**
 * Returns what a client may see instead of the member's observation. Each case is
 * among the differences in `docs/reference/rpc.md`.
 */
function excuse({ client, label, member }: Comparison): Observation {
  const { code, message = "", name } = member;
  const isRedacted = name === "HandlerBugError" &&
    client.message?.endsWith("See the server's log");
  const reworded = { ...member, message: `${client.message}` };
  if (isRedacted && message === BUG) return { ...reworded, code: "internal" };
  if (isRedacted && QUOTES_DATA.test(message)) return reworded;
  if (code !== "tooLarge") return member;
  // The limit of a result differs by a few bytes.
  const withoutLimit = (text = "") => text.replace(/limit of \d+ bytes/, "");
  if (message.startsWith("Cannot commit")) {
    const isSame = withoutLimit(message) === withoutLimit(client.message);
    return isSame ? reworded : member;
  }
  const mayBeUnknown = label.endsWith(KEYED) && client.outcome === "unknown";
  return mayBeUnknown ? { ...member, outcome: "unknown" } : member;
}

/** Changes an input, as a caller does who reuses it for the next call. */
function overwrite(value: unknown): void {
  if (value instanceof Uint8Array) value.fill(9);
  else if (value instanceof Map || value instanceof Set) value.clear();
  else if (value instanceof Date) value.setTime(9);
  else if (typeof value === "object" && value !== null) {
    for (const [key, item] of Object.entries(value)) {
      Reflect.set(value, key, 9);
      overwrite(item);
    }
  }
}

/** Runs a program, and records everything that it can observe. */
class Run {
  readonly #service: Service;
  readonly #options: object;
  readonly #ended = new AbortController();
  readonly #streams: Promise<void>[] = [];
  readonly #latest: Observations = new Map();
  readonly #seen: Observations = new Map();

  /** @param options Added to the options of each call. */
  constructor(service: Service, options: object = {}) {
    this.#service = service;
    this.#options = options;
  }

  async observe(program: readonly Round[]): Promise<Observations> {
    const { commands, queries } = this.#service;
    this.#streams.push(this.#watch(await queries.cursor?.()));
    for (const [round, calls] of program.entries()) {
      calls.live.forEach((call, at) =>
        this.#streams.push(this.#follow(`live ${round}.${at}`, call))
      );
      await this.#callAll(`command ${round}`, commands, calls.commands);
      await this.#callAll(`query ${round}`, queries, calls.queries);
      await sleep(SETTLE_MS);
      for (const [label, result] of this.#latest) {
        this.#seen.set(`${label} after round ${round}`, result);
      }
    }
    this.#ended.abort();
    await Promise.all(this.#streams);
    return this.#seen;
  }

  async #callAll(
    prefix: string,
    methods: Service["commands"],
    calls: readonly Call[],
  ): Promise<void> {
    const pending = [];
    for (const [at, { input, name, next, options }] of calls.entries()) {
      const suffix = options?.idempotencyKey ? KEYED : "";
      const label = `${prefix}.${at} ${name}${suffix}`;
      this.#seen.set(label, NOTHING);
      const settled = present(methods[name])(input, {
        ...this.#options,
        ...options,
      }).then(show, showError).then((it) => this.#seen.set(label, it));
      overwrite(input);
      pending.push(settled);
      if (next === "await") await settled;
      else if (typeof next === "number") await sleep(next);
    }
    await Promise.all(pending);
  }

  async #follow(prefix: string, { input, name }: Call): Promise<void> {
    const label = `${prefix} ${name}`;
    const options = { ...this.#options, signal: this.#ended.signal };
    try {
      const results = present(this.#service.live[name])(input, options);
      overwrite(input);
      for await (const it of results) this.#latest.set(label, show(it));
    } catch (error) {
      this.#latest.set(label, showError(error));
    }
  }

  async #watch(after: unknown): Promise<void> {
    const feed = this.#service.watch({ after, signal: this.#ended.signal });
    let count = 0;
    for await (const { event } of feed) {
      this.#seen.set(`event ${count++}`, show(event));
    }
  }
}

type Way = "member" | "shared requests" | "custom fetch";

/** Runs a seed's program on a new cluster. The result includes the final state. */
async function observe(seed: number, way: Way): Promise<Observations> {
  const random = new Random(seed);
  const network = new MemoryNetwork();
  const machines = HOSTS.map(() => newStore());
  const members = await Promise.all(
    machines.map((machine, at) =>
      startCustomMember({
        id: at + 1,
        members: HOSTS,
        machine,
        storage: new MemoryStorage(),
        transport: network.transport(),
        limits: { maxEntryBytes: MAX_ENTRY_BYTES },
        log: false,
      })
    ),
  );
  try {
    await Promise.all(members.map(({ ready }) => ready));
    const apps = members.map((member) =>
      rpcApp(member, { expose: EXPOSED, authorize: () => CALLER })
    );
    // Each request and response has its own delay, so they overtake each other.
    const fetch = async (url: string, init: RequestInit) => {
      await sleep(random.below(MAX_DELAY_MS));
      const app = present(apps[position(url)]);
      const response = await app.request(url.replace("/rpc", ""), init);
      await sleep(random.below(MAX_DELAY_MS));
      return response;
    };
    const at = seed % members.length;
    const member = present(members[at]);
    const run = way === "member"
      ? new Run(member as never, { caller: CALLER })
      : new Run(createHttpClient({
        addresses: URLS,
        clock: systemClock(),
        fetch,
        headers: {},
        sharing: way === "custom fetch" ? "none" : "task",
      }) as never);
    const seen = await run.observe(await generateProgram(seed));
    await member.barrier();
    const state = present(machines[at]).inspect((
      { count, pages, rows, user },
    ) => show([count, user, [...rows], [...pages.keys()]]));
    return seen.set("state", state);
  } finally {
    await Promise.all(members.map((member) => member.stop()));
  }
}

for (let seed = 1; seed <= scaled(60); seed++) {
  it(`A client and a member agree on program ${seed}`, () =>
    withVirtualTime(async () => {
      const expected = await observe(seed, "member");
      for (const way of ["shared requests", "custom fetch"] as const) {
        const actual = await observe(seed, way);
        const differences = [...new Set([...expected.keys(), ...actual.keys()])]
          .map((label) => ({
            label,
            member: expected.get(label) ?? NOTHING,
            client: actual.get(label) ?? NOTHING,
          }))
          .filter((it) => !isDeepStrictEqual(it.client, excuse(it)));
        assertEquals(differences.slice(0, 3), [], `With ${way}`);
      }
    }));
}
