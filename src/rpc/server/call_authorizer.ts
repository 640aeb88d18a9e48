/**
 * Asks the application's `authorize` who makes each call of a request, and
 * whether they may.
 *
 * @module
 */
import { KEY_HEADER } from "../../codec/idempotency_key.ts";
import { toJson } from "../../codec/json.ts";
import { unshare } from "../../codec/unshare.ts";
import { checkSize } from "../../codec/value_size.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import { MAX_CALLER_LENGTH } from "../../contracts/named_calls.ts";
import {
  invalidInput,
  isSchemaBug,
  type Schema,
  TAKES_NO_INPUT,
  toParser,
} from "../../contracts/state_machine.ts";
import type { BodyReader } from "../../http/body_reader.ts";
import type { HostAccess } from "../../host/access.ts";
import { isInstance } from "../../util/realm.ts";
import { runWatched } from "../../util/running_call.ts";
import { noop } from "../../util/tasks.ts";
import { type CallDecision, digestJson, isAdmitted } from "./admitted_calls.ts";
import {
  describeError,
  ENVELOPE_LENGTH,
  invalid,
  type ParsedRequest,
  reviveInput,
} from "./bodies.ts";
import { AuthorizeProgress, PendingDecisions } from "./pending_decisions.ts";
import {
  MAX_SHARED_BYTES,
  type Result,
  type SentCall,
  TIMEOUT_MS,
} from "../protocol.ts";
import { checkStarted, type RpcTarget } from "./targets.ts";

/** What `authorize` decides on. */
export interface RpcCall<Name extends string = string> {
  /** The HTTP request, which several calls may share. Its body has been read. */
  readonly request: Request;
  /** Only a command can change the state. */
  readonly type: "command" | "query" | "watch";
  /** One of the names in `expose`. */
  readonly name: Name | "$watch";
  /**
   * The input as the handler will see it. The first access runs the schema, and
   * fails the call if the input is wrong. So check the credentials first.
   */
  readonly input: unknown;
  /**
   * Identifies a live query or a feed, and is `undefined` for other calls. A stream
   * is authorized again whenever its connection is replaced, so a rate limiter
   * should charge in full only for a new id. It is a digest of the name and the input,
   * so equal streams share it, and a known id must not be free.
   */
  readonly streamId: string | undefined;
}

/** Options of `rpcApp`. */
export interface RpcOptions<Name extends string = string> {
  /** The commands and queries that clients may call, and `"$watch"` for the feed. */
  readonly expose: readonly (Name | "$watch")[];
  /**
   * Returns the caller's identity, which handlers see as `ctx.caller`. Anything
   * but a non-empty string denies the request. Retries are recognized per
   * identity, so return something stable of up to 256 characters, such as a user
   * id. It runs for each call of a shared request, again when a call is retried,
   * and every minute for a feed or a live query.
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

/** Options of `rpcApp` for the named groups of a catalog. */
export interface NamedRpcOptions<Machine, Name extends string = string>
  extends Pick<RpcOptions<Name>, "expose"> {
  /**
   * The result of `defineMachine` that the groups run. With it, the app can check
   * and authorize a call before it looks for the group.
   */
  readonly newMachine: () => Machine;
  /**
   * Like {@linkcode RpcOptions.authorize}, but must also check that the caller may
   * use `group`. That is the decoded name in the URL, which can be any text. Only
   * an admitted caller learns whether the group exists.
   */
  readonly authorize: (
    call: RpcCall<Name> & { readonly group: string },
  ) => ReturnType<RpcOptions["authorize"]>;
}

export interface Exposed {
  readonly type: RpcCall["type"];
  /** Absent if the call takes no input. */
  readonly schema?: object;
}

/** A request, and where its calls go. */
interface RoutedRequest {
  readonly request: Request;
  readonly target: RpcTarget;
}

type WatchRequest = Partial<Omit<ParsedRequest, "type">> & { type: "watch" };

export const WATCH = "$watch";

/** The client retries a call for which `authorize` has thrown. */
const NOT_AUTHORIZED: Result = {
  error: {
    code: "unreachable",
    message: "Cannot authorize the call",
    hasThrown: true,
  },
};

export class CallAuthorizer {
  readonly #host: HostAccess;
  readonly #bodies: BodyReader;
  readonly #exposed: ReadonlyMap<string, Exposed>;
  readonly #authorize: RpcOptions["authorize"];
  readonly #progress = new AuthorizeProgress();

  /** @param bodies Has the queue for work that needs no credentials. */
  constructor(
    host: HostAccess,
    bodies: BodyReader,
    exposed: ReadonlyMap<string, Exposed>,
    authorize: RpcOptions["authorize"],
  ) {
    this.#host = host;
    this.#bodies = bodies;
    this.#exposed = exposed;
    this.#authorize = authorize;
  }

  /**
   * Starts `authorize` for the calls of a request.
   *
   * @param length The length of the request body, in characters or bytes.
   * @param thrown Receives the exceptions of `authorize`.
   */
  async admitAll(
    routed: RoutedRequest,
    fields: ParsedRequest,
    length: number,
    thrown: unknown[],
  ): Promise<PendingDecisions> {
    const { budget, clock } = this.#host;
    const { calls, hints, once, timeoutMs = Infinity, type } = fields;
    // A longer request is not streamed, because `LargeBodies` would stop counting it.
    const isStreamable = (type === "live" || hints?.acceptsParts === true) &&
      length <= MAX_SHARED_BYTES + ENVELOPE_LENGTH;
    const hasDeadline = isStreamable || calls.length > 1;
    const pending = new PendingDecisions({
      clock,
      progress: this.#progress,
      calls,
      timeoutMs: hasDeadline ? Math.min(timeoutMs, TIMEOUT_MS) : Infinity,
      isStreamable,
      isOrdered: typeof once === "object",
    });
    let hasCaller = false;
    let opened: Promise<void> | undefined;
    const check = async () => {
      const member = await routed.target.open(fields.timeoutMs);
      if (fields.consistency === "stale") return;
      await checkStarted(member, fields.timeoutMs);
    };
    // All calls get the same answer. Otherwise, later ones could overtake a refused one.
    const open = () => opened ??= check();
    const start = (at: number, call: SentCall<unknown>) => {
      const startedAt = clock.now();
      const caller = this.#admit(routed, fields, call);
      const decide = (isAnswer: boolean) => {
        const admission = this.#toAdmission(call, caller, open).catch(
          (error) => {
            if (isRaftError(error)) {
              return describeRefusal(error, routed, fields, isAnswer);
            }
            thrown.push(error);
            return NOT_AUTHORIZED;
          },
        );
        pending.decide(at, admission, isAnswer ? clock.now() - startedAt : 0);
        return admission;
      };
      return caller.then(
        () => decide(hasCaller = true),
        (error) => decide(isRaftError(error, "forbidden")),
      );
    };
    // Until one call is admitted, `authorize` starts for one call at a time. An
    // anonymous request could otherwise put a hundred items in the queue for
    // unauthenticated work.
    const enqueue = (at: number, call: SentCall<unknown>) => {
      // Do not await `authorize`, so that the next call can start meanwhile.
      const work = () => [start(at, call)] as const;
      return hasCaller ? budget.run(work) : this.#bodies.admit(work);
    };
    const starting = startAll(fields, pending, enqueue);
    if (once === "prepare") starting.catch(noop);
    else await starting;
    return pending;
  }

  /** Returns the identity of a caller who may follow the change feed. */
  admitWatch(routed: RoutedRequest): Promise<string> {
    return this.#bodies.admit(() =>
      this.#admit(routed, { type: "watch" }, { name: WATCH })
    );
  }

  async #toAdmission(
    { idempotencyKey, input: sent, name }: SentCall<unknown>,
    authorized: Promise<string>,
    open: () => Promise<void>,
  ): Promise<CallDecision> {
    const caller = await authorized;
    await open();
    return await this.#host.budget.run(() => {
      if (sent !== undefined && !this.#exposed.get(name)?.schema) {
        throw invalidInput(name, new TypeError(TAKES_NO_INPUT));
      }
      return { name, input: reviveInput(sent), caller, idempotencyKey };
    });
  }

  /** Returns the identity of the caller. */
  async #admit(
    { request, target: { group } }: RoutedRequest,
    { isSingle, type: asked }: ParsedRequest | WatchRequest,
    { input: sent, name }: SentCall<unknown>,
  ): Promise<string> {
    const type = asked === "live" ? "query" : asked;
    const exposed = this.#exposed.get(name);
    if (exposed?.type !== type) {
      throw new RaftError(
        "unknownCommand",
        type === "watch"
          ? `Cannot watch: add "${WATCH}" to the expose option of rpcApp`
          : `Cannot call ${name}: rpcApp exposes no ${
            isSingle ? "call" : type
          } with this name`,
      );
    }
    const { schema } = exposed;
    let parsed: unknown;
    let streamId: string | undefined;
    const caller = await this.#authorize({
      request,
      ...group !== undefined && { group },
      type,
      name,
      // Like `input`, it is costly for a large call, which may be a stranger's.
      get streamId() {
        if (asked !== "live" && asked !== "watch") return undefined;
        return streamId ??= identifyStream(name, sent, group);
      },
      get input() {
        if (schema === undefined) return undefined;
        return parsed ??= runWatched(
          `the input schema of ${name}`,
          () => previewInput(name, schema, sent),
        );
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
}

/** `prepare` runs no command, so it is enough that its first one is admitted. */
async function startAll(
  { calls, once }: ParsedRequest,
  pending: PendingDecisions,
  enqueue: (
    at: number,
    call: SentCall<unknown>,
  ) => Promise<readonly [Promise<CallDecision>]>,
): Promise<void> {
  const probeAt = once === "prepare" ? calls.findIndex((call) => call) : -1;
  for (const [at, call] of calls.entries()) {
    if (call === null) continue;
    const [deciding] = await enqueue(at, call);
    const decision = at === probeAt ? await deciding : null;
    if (isAdmitted(decision)) return pending.decideRest(decision);
  }
}

/** @param isAnswer False if the error is an exception of `authorize`, or precedes it. */
function describeRefusal(
  error: RaftError,
  { request }: RoutedRequest,
  { once, type }: ParsedRequest,
  isAnswer: boolean,
): Result {
  if (type !== "command") return describeError(error);
  // An earlier call with the key may have succeeded. `connect` sends its
  // keys in the body, and sets `unknown` itself.
  const hasKey = request.headers.has(KEY_HEADER.name);
  const result = describeError(error, hasKey ? "unknown" : "notAppended");
  const hasThrown = once && !isAnswer && error.retryable &&
    error.code !== "unknownCommand";
  return hasThrown ? { error: { ...result.error, hasThrown } } : result;
}

function identifyStream(name: string, sent: unknown, group?: string): string {
  try {
    // `JSON.stringify` is slow for deep nesting, and may overflow the stack.
    checkSize(sent, Infinity);
  } catch {
    throw invalid("the input is nested too deeply");
  }
  const json = isInstance(sent, Uint8Array) ? toJson(sent) : sent;
  return digestJson(group === undefined ? [name, json] : [name, json, group]);
}

/**
 * Parses a copy of the input for `authorize`. The leader parses the original,
 * so that no transform is applied twice.
 */
function previewInput(name: string, schema: object, sent: unknown): unknown {
  const input = reviveInput(sent);
  try {
    return unshare(toParser(schema as Schema<unknown>)(input));
  } catch (error) {
    if (isSchemaBug(schema, error)) throw error;
    throw invalidInput(name, error);
  }
}
