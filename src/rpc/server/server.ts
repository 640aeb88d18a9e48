/**
 * Turns untrusted requests into calls. It uses neither Hono nor the system
 * clock, so it also runs in the simulator.
 *
 * @module
 */
import * as z from "zod/mini";
import { callback, parseOptions } from "../../codec/options.ts";
import { isRaftError, type ProposalOutcome } from "../../contracts/errors.ts";
import { internalsOf } from "../../contracts/machine_internals.ts";
import type { CallNames } from "../../contracts/named_calls.ts";
import { BodyReader, type BodySource } from "../../http/body_reader.ts";
import {
  accessOf,
  catalogAccessOf,
  type HostAccess,
} from "../../host/access.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { checkCopy } from "../../util/copies.ts";
import { joinBytes } from "../../util/bytes.ts";
import { type CallDecision, isAdmitted } from "./admitted_calls.ts";
import {
  checkContentType,
  describeError,
  encodeBody,
  type ParsedRequest,
  parseRequest,
  respond,
  respondToError,
  respondWithEvents,
  toStatus,
} from "./bodies.ts";
import { type FeedPipe, RemoteFeeds } from "./feeds.ts";
import { LargeBodies } from "./large_bodies.ts";
import { streamOnceAdmitted, streamResults } from "./live_results.ts";
import { type GateTicket, OrderGate } from "./order_gate.ts";
import type { DecidedCalls, PendingDecisions } from "./pending_decisions.ts";
import {
  CBOR_TYPE,
  isBuiltInName,
  type ResponseBody,
  type ResponsePart,
  type Result,
} from "../protocol.ts";
import { createRequestReader, type RequestReader } from "./request_limits.ts";
import {
  checkStarted,
  NamedTargets,
  type RpcTarget,
  toServed,
} from "./targets.ts";
import {
  CallAuthorizer,
  type Exposed,
  type RpcOptions,
  WATCH,
} from "./call_authorizer.ts";

const ACTION = "Cannot create the RPC app";
const OPTIONS = z.strictObject({
  expose: z.array(z.string()),
  authorize: callback<RpcOptions["authorize"]>(),
});
const NAMED_OPTIONS = z.extend(OPTIONS, {
  newMachine: callback<() => object>(),
});

/** The limit for all partly uploaded bodies together, unless two need more. */
export const MAX_UPLOAD_BYTES = 32 << 20;

interface RequestState {
  readonly target: RpcTarget;
  readonly fields: ParsedRequest;
  /** Present for commands with an order. */
  readonly ticket: GateTicket | undefined;
}

const utf8 = new TextEncoder();

const limitsByHost = new WeakMap<HostAccess, RpcLimits>();

/**
 * The limits on bodies and streams. They apply per host, because each group may
 * have an app.
 */
class RpcLimits {
  readonly reader: BodyReader;
  readonly large: LargeBodies;
  readonly feeds: RemoteFeeds;

  constructor(host: HostAccess) {
    // Unauthenticated callers can cause this work, so it has its own queue in
    // the budget and cannot starve admitted calls.
    this.reader = new BodyReader(
      host.clock,
      (work) => host.budget.run(work, this.reader),
      MAX_UPLOAD_BYTES,
    );
    this.large = new LargeBodies(host);
    this.feeds = new RemoteFeeds(host);
  }
}

export class RpcServer {
  readonly exposed: ReadonlyMap<string, Exposed>;
  /** True if each request names a group of the host's catalog. */
  readonly isNamed: boolean;
  readonly #host: HostAccess;
  readonly #select: (group: string) => RpcTarget;
  readonly #authorizer: CallAuthorizer;
  readonly #bodies: BodyReader;
  readonly #read: RequestReader;
  readonly #large: LargeBodies;
  readonly #feeds: RemoteFeeds;
  readonly #gate: OrderGate;

  /** @param source A member, or a host with a catalog. */
  constructor(source: object, options: RpcOptions) {
    checkCopy(ACTION, source);
    const { authorize, exposed, host, isNamed, maxEntryBytes, select } =
      resolveHost(source, options) ?? resolveMember(source, options);
    this.exposed = exposed;
    this.isNamed = isNamed;
    this.#host = host;
    this.#select = select;
    const { feeds, large, reader } = limitsByHost.getOrInsertComputed(
      host,
      () => new RpcLimits(host),
    );
    this.#bodies = reader;
    this.#read = createRequestReader(reader, {
      maxEntryBytes,
      isNamed,
      hasQueries: [...exposed.values()].some(({ type }) => type === "query"),
    });
    this.#large = large;
    this.#feeds = feeds;
    this.#gate = new OrderGate(host.clock);
    this.#authorizer = new CallAuthorizer(host, reader, exposed, authorize);
  }

  /** Rejects if `authorize` throws, which the application's `onError` handles. */
  async call(from: BodySource, pipe?: FeedPipe, group = ""): Promise<Response> {
    const request = "raw" in from ? from.raw : from;
    const target = this.#select(group);
    let outcome: ProposalOutcome | undefined = "notAppended";
    let release: (() => void) | undefined;
    let ticket: GateTicket | undefined;
    try {
      // Read the body first: the server closes a connection with an unread body.
      const sent = await this.#read(from);
      checkContentType(request);
      release = this.#large.holdRequest(sent);
      const isQuery = (name: string) =>
        this.exposed.get(name)?.type === "query";
      const fields = await this.runBeforeAuthorization(() =>
        parseRequest(request, sent, isQuery)
      );
      ticket = this.#gate.enter(fields);
      const parsed = { target, fields, ticket };
      const thrown: unknown[] = [];
      const pending = await this.#authorizer.admitAll(
        { request, target },
        fields,
        sent.length,
        thrown,
      );
      const first = await pending.take();
      const { admissions, isLast, positions } = first;
      // If `authorize` has thrown for only some calls, the client resends those,
      // and the application's `onError` runs for that request.
      if (isLast && thrown.length > 0 && thrown.length === positions.length) {
        throw thrown[0];
      }
      const caller = admissions.find(isAdmitted)?.caller;
      if (caller === undefined && isLast) {
        const results = admissions as (Result | null)[];
        const { status, body } = shapeResponse(fields, { results });
        return respond(status, encodeBody(body));
      }
      outcome = fields.type === "command" ? "unknown" : undefined;
      if (fields.type === "live") {
        const { length } = sent;
        const open = async (first: DecidedCalls, caller: string) => {
          const member = await target.open();
          const live = { ...fields, first, pending, caller, length };
          const content = streamResults(member.group, this.#large, live);
          return this.#feeds.open(member, request, caller, content, pipe);
        };
        return caller === undefined
          ? respondWithEvents(streamOnceAdmitted(first, pending, open))
          : await open(first, caller);
      }
      if (caller === undefined || !isLast) {
        // The stream ends the ticket.
        ticket = undefined;
        return respondWithEvents(this.#serveInParts(parsed, first, pending));
      }
      const wantsCbor = request.headers.get("accept") === CBOR_TYPE;
      const served = await this.#run(parsed, first, wantsCbor);
      const { status, body } = shapeResponse(fields, served);
      return await this.#host.budget.run(() =>
        this.#large.respond(status, body, caller, wantsCbor)
      );
    } catch (error) {
      if (!isRaftError(error)) throw error;
      return respondToError(error, outcome);
    } finally {
      release?.();
      ticket?.end();
    }
  }

  /** Runs work that needs no credentials, when the host's budget admits it. */
  runBeforeAuthorization<T>(work: () => T): Promise<Awaited<T>> {
    return this.#bodies.admit(work);
  }

  /** Responds with server-sent events. Rejects like `call`. */
  async watch(
    request: Request,
    pipe?: FeedPipe,
    group = "",
  ): Promise<Response> {
    const target = this.#select(group);
    try {
      const caller = await this.#authorizer.admitWatch({ request, target });
      const member = await target.open();
      await checkStarted(member);
      return this.#feeds.watch(member, request, caller, pipe);
    } catch (error) {
      if (!isRaftError(error)) throw error;
      return respondToError(error);
    }
  }

  /**
   * Serves each batch only after the previous one has been read, to bound
   * memory.
   */
  async *#serveInParts(
    request: RequestState,
    first: DecidedCalls,
    pending: PendingDecisions,
  ): AsyncGenerator<Uint8Array, void> {
    try {
      for await (const batch of pending.batches(first)) {
        yield* await this.#servePart(request, batch);
      }
    } finally {
      request.ticket?.end();
    }
  }

  /** Runs admitted calls, after those that must precede them. */
  async #run(
    { fields, target, ticket }: RequestState,
    { admissions, undecidedAt }: DecidedCalls,
    wantsCbor = false,
  ): Promise<ResponseBody> {
    const { calls } = await target.open();
    const from = admissions.findIndex(isAdmitted);
    // The last commands keep their numbers if `authorize` is undecided, or has thrown.
    const to = undecidedAt ?? admissions.findLastIndex(usesNumber) + 1;
    const session = ticket &&
      { from, to, place: await ticket.wait(calls, from, to) };
    return await this.#host.budget.run(() => {
      const served = calls.run(admissions, fields, { session, wantsCbor });
      if (undecidedAt === undefined) ticket?.pass();
      return served;
    });
  }

  async #servePart(
    request: RequestState,
    decided: DecidedCalls,
  ): Promise<Iterable<Uint8Array> | AsyncIterable<Uint8Array>> {
    const { admissions, positions } = decided;
    const { budget } = this.#host;
    const toPart = (body: ResponseBody): ResponsePart => {
      const results = positions.map((at) => body.results?.[at] ?? null);
      return { ...body, positions, results };
    };
    const refuse = (results: (Result | null)[]) => [
      utf8.encode(`data: ${encodeBody(toPart({ results }))}\n\n`),
    ];
    const caller = admissions.find(isAdmitted)?.caller;
    if (caller === undefined) return refuse(admissions as (Result | null)[]);
    try {
      const served = await this.#run(request, decided);
      return await budget.run(() => {
        const format = request.fields.isCbor ? "typedJson" : "json";
        const json = this.#large.encode(toPart(served), caller, format);
        const event = [utf8.encode("data: "), json, utf8.encode("\n\n")];
        return this.#large.hold(joinBytes(event), caller);
      });
    } catch (error) {
      if (!isRaftError(error)) throw error;
      const outcome = request.fields.type === "command" ? "unknown" : undefined;
      return refuse(admissions.map(() => describeError(error, outcome)));
    }
  }
}

function usesNumber(call: CallDecision): boolean {
  return isAdmitted(call) || !call?.error?.hasThrown;
}

function resolveMember(member: object, options: RpcOptions) {
  const access = accessOf(member);
  const defined = access?.hooks.defined;
  if (access === undefined || defined === undefined) {
    throw new TypeError(
      `${ACTION}: the first argument must be a member that runs a machine from defineMachine in this thread, or the host of a catalog`,
    );
  }
  const { authorize, expose } = parseOptions(ACTION, OPTIONS, options);
  const exposed = resolveNames(defined.names, expose);
  const served = toServed(member as AnyGroup, access);
  const select = () => ({ open: () => served });
  const { host, maxEntryBytes } = access;
  return { authorize, exposed, host, isNamed: false, maxEntryBytes, select };
}

/** Returns `undefined` unless `source` is a host. */
function resolveHost(source: object, options: RpcOptions) {
  const access = catalogAccessOf(source);
  if (access === undefined) return undefined;
  const { authorize, expose, newMachine } = parseOptions(
    ACTION,
    NAMED_OPTIONS,
    options,
  );
  const { defined } = internalsOf(newMachine());
  if (defined === undefined) {
    throw new TypeError(`${ACTION}: newMachine must come from defineMachine`);
  }
  const { names } = defined;
  const exposed = resolveNames(names, expose);
  // Serve only groups with the same input schemas. Otherwise, a handler would
  // not get the input that `authorize` saw.
  const targets = new NamedTargets(
    access,
    ({ hooks: { defined: other } }) =>
      other !== undefined &&
      expose.every((name) =>
        other.names.inputs?.get(name) === names.inputs?.get(name)
      ),
  );
  const select = (group: string) => targets.select(group);
  const { host, maxEntryBytes } = access;
  return { authorize, exposed, host, isNamed: true, maxEntryBytes, select };
}

/**
 * Chooses the status and the body. If the member has served a request with
 * several calls, the status is 200 whatever their results are.
 */
function shapeResponse(
  { isSingle, type }: ParsedRequest,
  body: ResponseBody,
): { status: number; body: ResponseBody } {
  const { isLeader, results = [] } = body;
  const first = results.find((result) => result !== null) ?? {};
  const status = toStatus(first);
  if (isSingle || type === "live") return { status, body: first };
  const isServed = isLeader !== undefined;
  return { status: isServed && results.length > 1 ? 200 : status, body };
}

function resolveNames(
  names: CallNames,
  expose: readonly string[],
): Map<string, Exposed> {
  return new Map(expose.map((name) => [name, resolveName(names, name)]));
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
  if (isBuiltInName(name)) {
    throw refuse("which no client can call. Rename it");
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
