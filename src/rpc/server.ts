/**
 * Turns untrusted requests into calls. It uses neither Hono nor the system
 * clock, so it also runs in the simulator.
 *
 * @module
 */
import * as z from "zod/mini";
import { sha256 } from "../codec/checksum.ts";
import { formatCursor, parseCursor } from "../codec/cursor.ts";
import { toJson } from "../codec/json.ts";
import { callback, parseOptions } from "../codec/options.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import {
  type CallNames,
  MAX_CALLER_LENGTH,
  type NamedCall,
  type Reply,
} from "../contracts/named_calls.ts";
import {
  describeRefusal,
  isSchemaBug,
  type Schema,
  toParser,
} from "../contracts/state_machine.ts";
import type { LogIndex } from "../core/types.ts";
import type { MemberContext } from "../host/context/context.ts";
import { LocalGroup } from "../host/local_group.ts";
import type { Committed } from "../host/options.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { unlessAborted } from "../util/aborts.ts";
import { noop } from "../util/tasks.ts";
import { sleep, within } from "../util/timers.ts";
import {
  describeError,
  describeReply,
  type Fields,
  invalid,
  parseFields,
  respond,
  respondToError,
  reviveInput,
} from "./bodies.ts";
import { asRetryable, type Operation, runCall } from "./calls.ts";
import { PING_MS, type ResponseBody, TIMEOUT_MS } from "./protocol.ts";
import { Uploads } from "./uploads.ts";

/** What `authorize` decides on. */
export interface RpcCall<Name extends string = string> {
  /** The HTTP request. Its body has been read. */
  readonly request: Request;
  /** Only a command can change the state. */
  readonly type: "command" | "query" | "watch";
  /** One of the names in `expose`. */
  readonly name: Name | "$watch";
  /**
   * The input as the handler will see it. The first access runs the schema, and
   * fails the call with `invalidCommand` if the input is wrong.
   */
  readonly input: unknown;
}

/** Options of `rpcApp`. */
export interface RpcOptions<Name extends string = string> {
  /** The commands and queries that clients may call, and `"$watch"` for the feed. */
  readonly expose: readonly (Name | "$watch")[];
  /**
   * Returns the caller's identity, which handlers see as `ctx.caller`. Anything
   * but a non-empty string denies the request. Retries are recognized per
   * identity, so return something stable of up to 256 characters, such as a user
   * id. One call can take several requests, and a feed makes one every minute.
   */
  readonly authorize: (
    call: RpcCall<Name>,
  ) =>
    | string
    | false
    | null
    | undefined
    | Promise<string | false | null | undefined>;
}

export interface Exposed {
  readonly type: RpcCall["type"];
  /** Absent if the call takes no input. */
  readonly schema?: object;
}

type FeedWriter = Pick<
  WritableStreamDefaultWriter<Uint8Array>,
  "close" | "closed" | "write"
>;

/** A `TransformStream`, or a simulated one whose timing is the same on all runtimes. */
export interface FeedPipe {
  readonly readable: ReadableStream<Uint8Array>;
  readonly writable: { getWriter(): FeedWriter };
}

const ACTION = "Cannot create the RPC app";
const OPTIONS = z.strictObject({
  expose: z.array(z.string()),
  authorize: callback<RpcOptions["authorize"]>(),
});

const WATCH = "$watch";
/** A feed ends after this time, so its reader must show current credentials. */
const FEED_MS = 60_000;
export const MAX_READERS = 4_096;

const utf8 = new TextEncoder();

export class RpcServer {
  readonly exposed: ReadonlyMap<string, Exposed>;
  readonly #member: AnyGroup;
  readonly #context: MemberContext;
  readonly #authorize: RpcOptions["authorize"];
  readonly #uploads: Uploads;
  readonly #readersByCaller = new Map<string, number>();
  #readerCount = 0;

  constructor(member: AnyGroup, options: RpcOptions) {
    const { authorize, expose } = parseOptions(ACTION, OPTIONS, options);
    const context = LocalGroup.memberOf(member)?.context;
    const names = context?.runner.internals.names;
    if (context === undefined || names === undefined) {
      throw new TypeError(
        `${ACTION}: expected a member that runs a machine from defineMachine in this thread`,
      );
    }
    this.exposed = new Map(expose.map((it) => [it, resolveName(names, it)]));
    this.#member = member;
    this.#context = context;
    this.#authorize = authorize;
    this.#uploads = new Uploads(context.clock);
  }

  /** Rejects if `authorize` throws, which the application's `onError` handles. */
  async call(
    request: Request,
    type: "command" | "query",
    name: string,
  ): Promise<Response> {
    const { core } = this.#context;
    const isWrite = type === "command";
    let hasStarted = false;
    try {
      // This comes first, because an unread body costs the connection.
      const text = await this.#uploads.read(request);
      const fields = parseFields(request, text, type);
      const { idempotencyKey, input: json } = fields;
      const caller = await this.#admit(request, type, name, json);
      const input = reviveInput(json);
      hasStarted = true;
      const call = { name, input, caller, idempotencyKey };
      const body = await this.#run(type, call, fields);
      const status = body.error === undefined
        ? 200
        : body.error.handler === "refused"
        ? 422
        : 500;
      return respond(status, { isLeader: core.role === "leader", ...body });
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const outcome = hasStarted ? error.outcome ?? "unknown" : "notAppended";
      return respondToError(error, isWrite ? outcome : undefined);
    }
  }

  /** Responds with server-sent events. Rejects like `call`. */
  async watch(request: Request, pipe?: FeedPipe): Promise<Response> {
    const after = request.headers.get("last-event-id") ??
      new URL(request.url).searchParams.get("after");
    let caller: string;
    try {
      caller = await this.#admit(request, "watch", WATCH);
      if (after !== null && parseCursor(after) === undefined) {
        throw invalid("after is not the cursor of an event or a query");
      }
      // No caller may hold more than remains free.
      const held = this.#readersByCaller.get(caller) ?? 0;
      if (held >= MAX_READERS - this.#readerCount) {
        throw new RaftError("overloaded", "Cannot watch: too many readers");
      }
    } catch (error) {
      if (!isRaftError(error)) throw error;
      return respondToError(error);
    }
    const headers = {
      "content-type": "text/event-stream",
      "cache-control": "no-store, no-transform",
      // Otherwise, nginx holds events back.
      "x-accel-buffering": "no",
    };
    if (request.method === "HEAD") return new Response(null, { headers });
    let drop = noop;
    const { readable, writable } = pipe ?? new TransformStream({
      start: (stream) =>
        void (drop = () => stream.error("The reader of a feed has stalled")),
    });
    const writer = writable.getWriter();
    const { clock } = this.#context;
    this.#countReader(caller, 1);
    void this.#stream(writer, after)
      .then(() => within(writer.close(), PING_MS, { clock }))
      .catch(drop)
      .finally(() => this.#countReader(caller, -1));
    return new Response(readable, { headers });
  }

  #countReader(caller: string, change: 1 | -1): void {
    const held = (this.#readersByCaller.get(caller) ?? 0) + change;
    if (held === 0) this.#readersByCaller.delete(caller);
    else this.#readersByCaller.set(caller, held);
    this.#readerCount += change;
  }

  /** Returns the identity of the caller. */
  async #admit(
    request: Request,
    type: RpcCall["type"],
    name: string,
    json?: unknown,
  ): Promise<string> {
    const exposed = this.exposed.get(name);
    if (exposed?.type !== type) {
      throw new RaftError(
        "unknownCommand",
        type === "watch"
          ? `Cannot watch: add "${WATCH}" to the expose option of rpcApp`
          : `Cannot call ${name}: rpcApp exposes no ${type} with this name`,
      );
    }
    const { schema } = exposed;
    const { guardCall } = this.#context.runner.internals;
    let parsed: unknown;
    const caller = await this.#authorize({
      request,
      type,
      name,
      get input() {
        return parsed ??= schema &&
          guardCall?.(name, () => previewInput(schema, json));
      },
    });
    if (typeof caller !== "string" || caller === "") {
      throw new RaftError("forbidden", `Cannot call ${name}: access is denied`);
    }
    if (caller.length > MAX_CALLER_LENGTH) {
      throw new RaftError(
        "forbidden",
        `Cannot call ${name}: authorize returned an identity of more than ${MAX_CALLER_LENGTH} characters`,
      );
    }
    if (schema === undefined && json !== undefined) {
      throw invalid(`${name} has no input schema, so it takes no input`);
    }
    return caller;
  }

  async #run(
    type: "command" | "query",
    command: NamedCall,
    fields: Fields,
  ): Promise<ResponseBody> {
    const { consistency, once } = fields;
    const timeoutMs = Math.min(fields.timeoutMs ?? Infinity, TIMEOUT_MS);
    // The type of the value follows from the operation.
    const run = <T>(operation: Operation) =>
      runCall(this.#member, { timeoutMs, ...operation }) as Promise<T>;
    if (type === "query") {
      return describeReply(
        await run({ type: "read", query: command, options: { consistency } }),
      );
    }
    if (once === undefined) return describeReply(await run({ type, command }));
    if (once === "prepare") {
      return { index: await run<LogIndex>({ type: "commitIndex", command }) };
    }
    // The caller chooses neither the name nor the sequence, and the session table
    // refuses a wrong `afterIndex` without recording it.
    const digest = sha256(
      utf8.encode(JSON.stringify([command.caller, once.nonce])),
    );
    const { index, result } = await run<Committed<Reply>>({
      type: "propose",
      command,
      client: btoa(String.fromCharCode(...digest.subarray(0, 15))),
      options: { sequence: 0, afterIndex: once.afterIndex },
    });
    return { index, ...describeReply(result) };
  }

  /** Waits for each write, so a slow reader has no queue. Never rejects. */
  async #stream(
    writer: FeedWriter,
    given: string | null,
  ): Promise<void> {
    const [member, { clock, runner }] = [this.#member, this.#context];
    const ending = new AbortController();
    const { signal } = ending;
    const end = () => ending.abort();
    const send = (head: string, data: unknown) => {
      const text = `${head}\ndata: ${JSON.stringify(toJson(data))}\n\n`;
      return unlessAborted(writer.write(utf8.encode(text)), signal);
    };
    // A partitioned member would otherwise look like an idle group.
    const confirm = () => member.barrier({ signal, timeoutMs: PING_MS });
    const ping = async () => {
      // An open feed would hold up the shutdown of the HTTP server.
      while (!member.status().draining) {
        await sleep(PING_MS, { clock, signal });
        await confirm();
        // A stalled reader must not keep this loop from noticing a shutdown.
        send("event: ping", null).catch(noop);
      }
    };
    const forward = async (after: string) => {
      for await (const { cursor, event } of member.watch({ after, signal })) {
        await send(`id: ${cursor}`, event);
      }
    };
    const timer = clock.setTimer(end, FEED_MS);
    writer.closed.catch(end);
    try {
      await confirm();
      const after = given ?? formatCursor(runner.historyId, runner.stateIndex);
      await send(`event: start\nid: ${after}`, null);
      await Promise.race([forward(after), ping()]);
    } catch (thrown) {
      const error = member.status().stopped ? asRetryable(thrown) : thrown;
      if (isRaftError(error)) {
        send("event: failure", describeError(error)).catch(noop);
      }
    } finally {
      clock.clearTimer(timer);
      end();
    }
  }
}

/** The leader parses its own copy, so that no transform is applied twice. */
function previewInput(schema: object, json: unknown): unknown {
  const input = reviveInput(json);
  try {
    return toParser(schema as Schema<unknown>)(input);
  } catch (error) {
    throw isSchemaBug(schema, error) ? error : invalid(describeRefusal(error));
  }
}

function resolveName(
  { commands, inputs, queries }: CallNames,
  name: string,
): Exposed {
  if (name === WATCH) return { type: "watch" };
  const refuse = (why: string) =>
    new RangeError(`${ACTION}: expose has "${name}", ${why}`);
  const schema = inputs?.get(name);
  if (schema === undefined) {
    throw refuse(
      `expected one of ${[...commands, ...queries, WATCH].join(", ")}`,
    );
  }
  if (schema === "unchecked") {
    throw refuse("whose input has no schema. Define it as { input, run }");
  }
  const type = commands.includes(name) ? "command" : "query";
  if (type === "command" && queries.includes(name)) {
    throw refuse("which is both a command and a query. Rename one of them");
  }
  return schema === "none" ? { type } : { type, schema };
}
