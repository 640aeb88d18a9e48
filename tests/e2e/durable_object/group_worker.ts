/** A group of Durable Objects that `group_test.ts` controls through variables and requests. */
import * as z from "zod";
import {
  defineMachine,
  type ExtendedMachine,
  type GroupOf,
  HandlerError,
  isRaftError,
  Table,
  type TaskContext,
} from "../../../mod.ts";
import {
  durableGroup,
  type DurableGroupOptions,
} from "../../../src/durable_object/mod.ts";
import type {
  Namespace,
  ObjectState,
} from "../../../src/durable_object/platform.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { KvStorage, useDurableObjectKv } from "../../../storage/kv/mod.ts";
import { counts } from "./probe.ts";

interface Env {
  readonly MEMBER: Namespace;
  readonly OPTIONS?: object;
  readonly SENDER?: string;
  readonly MODE?: "kv" | "job";
}

/** Notes that the objects record in the background. */
const notes: string[] = [];

export type NewCounter = typeof newCounter;

const newCounter = defineMachine({
  state: {
    total: 0,
    rows: new Table<number, string>(),
    mails: new Table({
      key: z.int(),
      row: z.object({ from: z.string(), attempt: z.int(), total: z.int() }),
      indexes: { bySender: { on: ["from"], unique: true } },
    }),
  },
  tasks: { send: { report: "sent", timeoutMs: 3_600_000 } },
  commands: {
    add: { input: z.int(), run: (state, n) => state.total += n },
    store: {
      input: z.int(),
      run: ({ rows }, bytes) => void rows.set(rows.size, "x".repeat(bytes)),
    },
    later: { input: z.int(), run: (_, ms, ctx) => ctx.after(ms, "ring") },
    ring: { run: () => notes.push("rang") },
    mail: { input: z.int(), run: (_, ms, ctx) => ctx.after(ms, "send") },
    sent: {
      input: z.object({ from: z.string(), attempt: z.int(), total: z.int() }),
      run: ({ mails }, mail) => void mails.set(mails.size, mail),
    },
    fail: {
      run() {
        throw new HandlerError("soldOut", "No seat is left", { left: 0 });
      },
    },
  },
  queries: {
    total: (state) => state.total,
    mailOf: {
      input: z.string(),
      run: ({ mails }, from) => mails.index("bySender").get(from) ?? null,
    },
  },
});

const stores: KvMachine[] = [];

function newStore(): KvMachine {
  const store = new KvMachine();
  stores.push(store);
  return store;
}

/** Fails once, and then waits without a timer. */
async function job(_: unknown, signal: AbortSignal): Promise<void> {
  if (notes.push("job") === 1) throw new Error("Cannot work the first time");
  await new Promise((end) => signal.addEventListener("abort", end));
}

/** The first attempt never ends, and has no timer that would keep its object loaded. */
const workFor = ({ SENDER = "" }: Env) => ({
  async send(
    _: unknown,
    task: TaskContext & { member: GroupOf<typeof newCounter> },
  ) {
    const { attempt, member } = task;
    notes.push(`attempt ${attempt}`);
    if (attempt === 1) await new Promise(() => {});
    return { from: SENDER, attempt, total: await member.queries.total() };
  },
});

const group = durableGroup((
  env: Env,
): DurableGroupOptions<unknown, unknown, unknown, unknown> => ({
  members: ["weur", "enam", "wnam"],
  machine: (env.MODE === "kv" ? newStore : newCounter) as () => ExtendedMachine<
    unknown,
    unknown,
    unknown,
    unknown
  >,
  work: (env.MODE === "kv" ? undefined : workFor(env)) as never,
  whileLeading: env.MODE === "job" ? job : undefined,
  ...env.OPTIONS,
}));

/** The ids of the objects that cannot start. */
const down = new Set<string>();

export class Member extends group.Member {
  readonly #state: ObjectState & { abort(): void };
  #rpc: ReturnType<typeof rpcApp> | undefined;

  constructor(state: ObjectState & { abort(): void }, env: Env) {
    super(state, env);
    this.#state = state;
    counts.constructors++;
    if (down.has(`${state.id}`)) throw new Error("The object is down");
  }

  override async fetch(request: Request): Promise<Response> {
    const { pathname } = new URL(request.url);
    const id = `${this.#state.id}`;
    if (pathname === "/down") down.add(id);
    if (pathname === "/abort" || down.has(id)) this.#state.abort();
    if (pathname === "/takeOver") {
      // A second copy of the object opens the storage, which raises its epoch.
      const { sql } = this.#state.storage;
      const storage = new KvStorage({
        open: () =>
          useDurableObjectKv({
            sql,
            sync: () => this.#state.storage.sync(),
            transactionSync: (run) => this.#state.storage.transactionSync(run),
          }),
      });
      const old = await this.member();
      await storage.open({ deployment: "balsa" });
      await storage.close();
      return Response.json(
        await old.read({ name: "total" }).catch(({ code }) => code),
      );
    }
    if (pathname === "/v1") {
      const member = await this.member() as GroupOf<NewCounter>;
      this.#rpc ??= rpcApp(member, {
        expose: ["total"],
        authorize: () => "anyone",
      });
      return await this.#rpc.fetch(request) as Response;
    }
    if (pathname === "/tables") {
      const query = "SELECT name FROM sqlite_master WHERE name LIKE 'balsa%'";
      return Response.json(this.#state.storage.sql.exec(query).toArray());
    }
    if (pathname === "/state") {
      const member = await this.member();
      await member.barrier();
      const total = await member.read(
        { name: "total" },
        { consistency: "stale" },
      );
      return Response.json({ ...member.status(), total });
    }
    if (request.headers.has("upgrade")) counts.sockets++;
    return await super.fetch(request);
  }

  override alarm(): Promise<void> {
    counts.alarms++;
    return super.alarm();
  }
}

/** Calls a method of the client, such as `commands.add`. */
async function call(env: Env, path: string, args: unknown[]): Promise<unknown> {
  try {
    const client = Object(group.connect(env));
    const [first = "", second] = path.split(".");
    return {
      value:
        await (second === undefined
          ? client[first](...args)
          : client[first][second](...args)),
    };
  } catch (error) {
    const { code, data, issues, message, name, outcome } = Object(error);
    return {
      error: {
        code,
        data,
        issues,
        message,
        name,
        outcome,
        isRaftError: isRaftError(error),
      },
    };
  }
}

export default {
  async fetch(request: Request, env: Env): Promise<Response> {
    const [, route, name = "", action] = new URL(request.url).pathname.split(
      "/",
    );
    switch (route) {
      case "call":
        return Response.json(await call(env, name, await request.json()));
      case "counts":
        return Response.json(counts);
      case "notes":
        return Response.json(notes);
      case "leases":
        return Response.json(
          stores.filter((it) => it.remainingMs(Number(name), 0) !== undefined)
            .length,
        );
      case "rpc":
        return await env.MEMBER.get(env.MEMBER.idFromName(name), {}).fetch(
          new Request(`http://object/${action}`, request),
        );
      case "object":
        return await env.MEMBER.get(env.MEMBER.idFromName(name), {}).fetch(
          `http://object/${action}`,
        ).catch(() => Response.json(null));
      default:
        return await group.fetch(request, env);
    }
  },
};
