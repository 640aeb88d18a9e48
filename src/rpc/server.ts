/**
 * Turns untrusted requests into calls. It uses neither Hono nor the system
 * clock, so it also runs in the simulator.
 *
 * @module
 */
import * as z from "zod/mini";
import { sha256 } from "../codec/checksum.ts";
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
import { BodyReader } from "../host/body_reader.ts";
import type { MemberContext } from "../host/context/context.ts";
import type { Feed } from "../host/feed/feed.ts";
import { LocalGroup } from "../host/local_group.ts";
import type { Committed } from "../host/options.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import {
  checkContentType,
  describeReply,
  type Fields,
  invalid,
  parseFields,
  respond,
  respondToError,
  reviveInput,
} from "./bodies.ts";
import { type Operation, runCall } from "./calls.ts";
import { type FeedPipe, RemoteFeeds } from "./feeds.ts";
import { LargeBodies } from "./large_bodies.ts";
import { MAX_BODY_BYTES, type ResponseBody, TIMEOUT_MS } from "./protocol.ts";

/** What `authorize` decides on. */
export interface RpcCall<Name extends string = string> {
  /** The HTTP request. Its body has been read. */
  readonly request: Request;
  /** Only a command can change the state. */
  readonly type: "command" | "query" | "watch";
  /** One of the names in `expose`. */
  readonly name: Name | "$watch";
  /**
   * The input as the handler will see it. The first access parses the body and
   * runs the schema, and fails the call if the input is wrong. So check the
   * credentials first.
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

const ACTION = "Cannot create the RPC app";
const OPTIONS = z.strictObject({
  expose: z.array(z.string()),
  authorize: callback<RpcOptions["authorize"]>(),
});

const BODY_LIMITS = { maxBytes: MAX_BODY_BYTES, timeoutMs: TIMEOUT_MS };
/** For all incomplete bodies together. */
const MAX_UPLOAD_BYTES = 32 << 20;

const WATCH = "$watch";

const utf8 = new TextEncoder();

export class RpcServer {
  readonly exposed: ReadonlyMap<string, Exposed>;
  readonly #member: AnyGroup;
  readonly #context: MemberContext;
  readonly #authorize: RpcOptions["authorize"];
  readonly #bodies: BodyReader;
  readonly #large: LargeBodies;
  readonly #feed: Feed;

  constructor(member: AnyGroup, options: RpcOptions) {
    const { authorize, expose } = parseOptions(ACTION, OPTIONS, options);
    const local = LocalGroup.memberOf(member);
    const names = local?.context.runner.internals.names;
    if (local === undefined || names === undefined) {
      throw new TypeError(
        `${ACTION}: expected a member that runs a machine from defineMachine in this thread`,
      );
    }
    const { context, feed } = local;
    this.exposed = new Map(expose.map((it) => [it, resolveName(names, it)]));
    this.#member = member;
    this.#context = context;
    this.#feed = feed;
    this.#authorize = authorize;
    this.#large = new LargeBodies(context.clock);
    // Anyone can cause this work, so it has a lane apart from admitted calls.
    this.#bodies = new BodyReader(
      context.clock,
      (work) => context.engine.budget.run(work, this.#bodies),
      MAX_UPLOAD_BYTES,
    );
  }

  /** Rejects if `authorize` throws, which the application's `onError` handles. */
  async call(
    request: Request,
    type: "command" | "query",
    name: string,
  ): Promise<Response> {
    const { core, engine: { budget } } = this.#context;
    const isWrite = type === "command";
    let hasStarted = false;
    let release: (() => void) | undefined;
    try {
      // This comes first, because an unread body costs the connection.
      const text = await this.#bodies.text(request, BODY_LIMITS);
      checkContentType(request);
      release = this.#large.holdRequest(text);
      // The body of a caller who is denied is parsed only if `authorize` asks.
      let parsed: Fields | undefined;
      const parse = () => parsed ??= parseFields(request, text, type);
      const caller = await this.runBeforeAuthorization(() =>
        this.#admit(request, type, name, () => parse().input)
      );
      const body = await budget.run(() => {
        const { idempotencyKey, input: json } = parse();
        if (json !== undefined && !this.exposed.get(name)?.schema) {
          throw invalid(`${name} has no input schema, so it takes no input`);
        }
        const call = { name, input: reviveInput(json), caller, idempotencyKey };
        hasStarted = true;
        return this.#run(type, call, parse());
      });
      const status = body.error === undefined
        ? 200
        : body.error.handler === "refused"
        ? 422
        : 500;
      const isLeader = core.role === "leader";
      return await budget.run(() =>
        respond(
          status,
          this.#large.encodeResponse({ isLeader, ...body }, caller),
        )
      );
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const outcome = hasStarted ? error.outcome ?? "unknown" : "notAppended";
      return respondToError(error, isWrite ? outcome : undefined);
    } finally {
      release?.();
    }
  }

  /** Runs work that needs no credentials, when the host's budget admits it. */
  runBeforeAuthorization<T>(work: () => T): Promise<Awaited<T>> {
    return this.#bodies.admit(work);
  }

  /** Responds with server-sent events. Rejects like `call`. */
  async watch(request: Request, pipe?: FeedPipe): Promise<Response> {
    const [group, context, feed] = [this.#member, this.#context, this.#feed];
    try {
      const caller = await this.runBeforeAuthorization(() =>
        this.#admit(request, "watch", WATCH)
      );
      return RemoteFeeds.of(context.engine)
        .open({ context, feed, group }, request, caller, pipe);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      return respondToError(error);
    }
  }

  /** Returns the identity of the caller. */
  async #admit(
    request: Request,
    type: RpcCall["type"],
    name: string,
    readJson?: () => unknown,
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
          guardCall?.(name, () => previewInput(schema, readJson?.()));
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
