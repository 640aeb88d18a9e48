/**
 * Simulated clients. They use a group through the public API, as user programs
 * do, and check that the group keeps its guarantees.
 *
 * @module
 */
import { digestValue } from "../../codec/value_hash.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { EntryId, LogIndex } from "../../core/types.ts";
import type { Session } from "../../host/writes/session.ts";
import type { Committed, ReadConsistency } from "../../host/options.ts";
import type { Reply as HandlerReply } from "../../contracts/named_calls.ts";
import { parseCall } from "../../machines/define/calls.ts";
import { describeData } from "../../testing/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import type { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import type { HistoryEntry, Operation, Outcome } from "../base/workload.ts";
import type { Applied, CommandChecks } from "../checks/command_checks.ts";
import type { TrackedQuery } from "../checks/copied_queries.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimGroup } from "../world/group.ts";
import { machineError } from "../world/machine.ts";
import type { SimMember } from "../world/member.ts";
import { type CallResult, DIRECT_RATE, SimConnections } from "./connections.ts";
import { CommandCaller, sendQuery } from "./named_calls.ts";

/** A history entry whose operation may still be pending. */
interface ClientRequest
  extends HistoryEntry<unknown, unknown, unknown, unknown> {
  /**
   * Highest index seen by any operation that returned before this one began.
   */
  readonly minIndex: LogIndex;
  isOver: boolean;
  /** See `isServed` of a {@linkcode CallResult}. */
  isServed: boolean;
  outcome: Outcome;
  returnedAt: number;
  result?: unknown;
  answer?: unknown;
  entry?: EntryId | undefined;
  readAt?: LogIndex | undefined;
}

/** An extra operation, sent by {@linkcode SimClients.probe} or `probeRead`. */
export interface Probe {
  /** False if the workload has no operation of the wanted type. */
  readonly isSent: boolean;
  /**
   * Returns true if the operation has succeeded, or if the group has served it
   * without a result.
   */
  readonly isOk: () => boolean;
}

interface SimClient {
  /** Whether the client opens its own sessions, or uses idempotency keys. */
  readonly isNumbered: boolean;
  /** Whether the client chooses the sequence numbers itself. */
  readonly isCounting: boolean;
  /** Whether the client passes `afterIndex` with its own sequence numbers. */
  readonly isAnchoring: boolean;
  /** The latest results of commands and answers to queries. */
  readonly seen: unknown[];
  /** Name of the client; `undefined` if the member chooses the name. */
  name: string | undefined;
  nextSequence: number;
  /** The commands that the client has sent, as sequence number and digest. */
  readonly numbered: Set<string>;
  /** The session at the member that the client called last. */
  open: OpenSession | undefined;
}

interface OpenSession {
  readonly handle: GroupHandle;
  readonly name: string | undefined;
  readonly session: Session<unknown, unknown>;
}

/** Sends a command to a member. Each further call is a retry. */
type Ask = (target: SimMember) => Promise<CallResult<Applied>>;

const MEMORY_COUNT = 4;
/** Maximum number of draws to get an operation of the requested type. */
const MAX_DRAWS = 64;

export class SimClients {
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  readonly #clients: SimClient[] = [];
  readonly #prober: SimClient;
  readonly #requests: ClientRequest[] = [];
  readonly #connections: SimConnections;
  readonly #caller: CommandCaller;
  #serial = 0;
  #names = 0;
  #keyCount = 0;
  #order = 0;
  /** Highest index that any operation has returned, except stale reads. */
  seenIndex: LogIndex = 0;
  #isStopped = false;

  constructor(group: SimGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
    this.#connections = new SimConnections(group, random);
    this.#caller = new CommandCaller(group, this.#connections, random);
    const { clients, sessions } = group.options;
    for (let client = 0; client < clients.count; client++) {
      const isNumbered = random.chance(sessions.clientRate);
      const isCounting = random.chance(0.5);
      const isAnchoring = client % 3 === 1;
      this.#clients.push(newClient({ isAnchoring, isCounting, isNumbered }));
    }
    this.#prober = newClient({
      isNumbered: random.chance(sessions.clientRate),
      isCounting: false,
      isAnchoring: false,
    });
  }

  start(): void {
    for (const client of this.#clients) this.#think(client);
    if (this.#group.commands === undefined) return;
    this.#group.listen({ stopping: (member) => this.#callBeforeStop(member) });
  }

  stop(): void {
    this.#isStopped = true;
  }

  count(outcome: Outcome): number {
    return this.#requests.filter((one) => one.isOver && one.outcome === outcome)
      .length;
  }

  /** All operations and their outcomes, in order of invocation. */
  history(): readonly HistoryEntry<unknown, unknown, unknown, unknown>[] {
    return this.#requests;
  }

  /** Sends one extra write through `member`. */
  probe(member: SimMember): Probe {
    return this.#probe(member, "command");
  }

  /**
   * Sends one extra read through `member`, if the workload has reads. After
   * {@linkcode stop} the read is linearizable.
   */
  probeRead(member: SimMember): Probe {
    return this.#probe(member, "query");
  }

  #probe(member: SimMember, type: "command" | "query"): Probe {
    const operation = this.#drawType(this.#prober, type);
    if (operation === undefined) return { isSent: false, isOk: () => true };
    const [request] = this.#perform(this.#prober, member, [operation]);
    return {
      isSent: true,
      isOk: () => request?.outcome === "ok" || request?.isServed === true,
    };
  }

  /** By chance alone, calls would rarely be waiting for their batch in a stop. */
  #callBeforeStop(member: SimMember): void {
    if (member.handle === undefined) return;
    if (!this.#isStopped) {
      this.#perform(this.#prober, member, this.#drawAll(this.#prober));
    }
    this.#caller.stopping(member.handle);
  }

  #think(client: SimClient): void {
    const { clients } = this.#group.options;
    const delay = this.#random.below(clients.thinkMs + 1);
    this.#group.time.later(delay, { type: "client" }, () => {
      if (this.#isStopped) return;
      const member = this.#chooseMember();
      const call = () => {
        if (this.#isStopped) return;
        if (member.handle === undefined) return this.#think(client);
        this.#perform(client, member, this.#drawAll(client));
      };
      const { links, marks } = this.#group.world;
      if (links.wake(member.id, call)) marks.hit("wokenByCall");
      else call();
    });
  }

  #chooseMember(): SimMember {
    const { leaderRate } = this.#group.options.clients;
    const { members } = this.#group;
    const leaders = members.filter(({ core }) => core?.role === "leader");
    return leaders.length > 0 && this.#random.chance(leaderRate)
      ? this.#random.pick(leaders)
      : this.#random.pick(members);
  }

  #draw({ seen }: SimClient): Operation<unknown, unknown> {
    const { workload } = this.#group.world;
    const operation = workload.next(this.#random, this.#serial++, seen);
    const type: unknown = operation?.type;
    if (type !== "command" && type !== "query") {
      throw new TypeError(
        `\`next\` returned ${
          describeData(operation)
        }, expected { type: "command", command } or { type: "query", query }`,
      );
    }
    return operation.type === "command"
      ? {
        type: "command",
        command: this.#group.writes.parse(operation.command),
      }
      : operation;
  }

  #drawType(
    client: SimClient,
    type: "command" | "query",
  ): Operation<unknown, unknown> | undefined {
    for (let i = 0; i < MAX_DRAWS; i++) {
      const operation = this.#draw(client);
      if (operation.type === type) return operation;
    }
    return undefined;
  }

  #drawAll(client: SimClient): Operation<unknown, unknown>[] {
    const first = this.#draw(client);
    if (first.type === "query") return [first];
    const operations = [first];
    const more = this.#random.below(this.#group.options.clients.batchCount);
    for (let i = 0; i < more; i++) {
      const next = this.#draw(client);
      if (next.type === "command") operations.push(next);
    }
    return operations;
  }

  #perform(
    client: SimClient,
    member: SimMember,
    operations: readonly Operation<unknown, unknown>[],
  ): readonly ClientRequest[] {
    const invokedAt = ++this.#order;
    const requests = operations.map((operation): ClientRequest => ({
      member: member.id,
      operation,
      consistency: this.#drawConsistency(operation),
      invokedAt,
      minIndex: this.seenIndex,
      isOver: false,
      isServed: false,
      outcome: "unknown",
      returnedAt: Infinity,
    }));
    this.#requests.push(...requests);
    this.#group.requestCount += requests.length;
    this.#send(client, member, requests).then(
      () => {
        if (client !== this.#prober) this.#think(client);
      },
      (error) => this.#group.time.fail(error),
    );
    return requests;
  }

  async #send(
    client: SimClient,
    member: SimMember,
    requests: readonly ClientRequest[],
  ): Promise<void> {
    const [first] = requests;
    if (first === undefined) return;
    if (first.operation.type === "query") {
      return await this.#sendQuery(client, member, first);
    }
    const commands = requests.flatMap(({ operation }) =>
      operation.type === "command" ? [operation.command] : []
    );
    const checks = this.#group.commands;
    await Promise.all(requests.map((request, at) => {
      const call = { request, command: commands[at] };
      if (checks) return this.#sendNamed(client, member, call, checks);
      return client.isNumbered
        ? this.#sendNumbered(client, member, call)
        : this.#sendOnce(client, member, call);
    }));
    if (
      commands.length > 1 && requests.every(({ outcome }) => outcome === "ok")
    ) {
      this.#group.marks.hit("batchAcknowledged");
    }
  }

  async #sendOnce(
    client: SimClient,
    member: SimMember,
    { command, request }: { command: unknown; request: ClientRequest },
  ): Promise<void> {
    const count = this.#group.writes.sent(command);
    const forward = !this.#random.chance(DIRECT_RATE) &&
      member.config.forwardProposals !== false;
    const reply = await this.#connections.call(
      member,
      "propose",
      (handle, signal) => handle.propose(command, { forward, signal }),
    );
    if (reply.outcome === "ok") {
      this.#checkWrite(member, command, reply.value);
      return this.#end(client, request, reply.outcome, reply.value);
    }
    if (reply.outcome === "unknown") count.isUnknown = true;
    else this.#group.writes.notAppended(member.id, count);
    request.isServed = reply.isServed === true;
    this.#end(client, request, reply.outcome, undefined);
  }

  async #sendQuery(
    client: SimClient,
    member: SimMember,
    request: ClientRequest,
  ): Promise<void> {
    if (request.operation.type !== "query") return;
    const tracked: TrackedQuery = {
      query: request.operation.query,
      readAt: 0,
    };
    const { consistency } = request;
    const forward = !this.#random.chance(DIRECT_RATE);
    const isLeader = member.core?.role === "leader";
    const hadLease = consistency === "lease" && member.holdsLease();
    const isBehind = consistency === "linearizable" &&
      (member.core?.appliedIndex ?? 0) <
        this.#group.oracle.committed.lastIndex;
    const handlers = member.machine?.handlers;
    member.newReadCount++;
    const reply = await this.#connections.call(
      member,
      "read",
      (handle, signal) =>
        this.#group.commands === undefined
          ? handle.read(tracked, { consistency, forward, signal })
          : sendQuery(this.#group, handle, tracked, {
            consistency,
            forward,
            signal,
          }),
    );
    const { marks, time } = this.#group;
    if (
      reply.outcome !== "ok" && isRaftError(reply.error) &&
      ["machineFailed", "releaseRefused"].includes(reply.error.code) &&
      !handlers?.mayBeRefused &&
      // The error for a refused release has no `cause`, but that for a bug has.
      !(handlers?.hasExceededQuota && reply.error.cause === undefined)
    ) {
      const action = `answer the query ${describeData(tracked.query)}`;
      time.fail(machineError(member.id, action, reply.error.cause));
    }
    if (reply.outcome === "ok") {
      if (consistency === "stale") marks.hit("staleRead");
      else marks.hit(isLeader ? "readThroughLeader" : "readThroughFollower");
      if (isBehind) marks.hit("readWaitedForApply");
      if (hadLease && !member.holdsLease()) marks.hit("leaseRanOut");
      if (consistency === "lease") {
        if (hadLease) marks.hit("leaseRead");
        else marks.hit(isLeader ? "leaseRefused" : "leaseElsewhere");
      }
    }
    request.isServed = reply.outcome !== "ok" && reply.isServed === true;
    const value = reply.outcome === "ok" ? reply.value : undefined;
    this.#end(client, request, reply.outcome, {
      result: value,
      index: tracked.readAt,
    });
  }

  /** Calls a defined machine. A client with keys retries on any member. */
  async #sendNamed(
    client: SimClient,
    member: SimMember,
    { command, request }: { command: unknown; request: ClientRequest },
    checks: CommandChecks,
  ): Promise<void> {
    const { forgetRate, sendCount } = this.#group.options.sessions;
    const call = parseCall(command);
    const addsKey = client.isNumbered && call.idempotencyKey === undefined;
    const key = addsKey ? `$key ${++this.#keyCount}` : undefined;
    const tracked = checks.track(call, key);
    const sendLater = async (next = tracked) => {
      await this.#pause();
      return await this.#caller.call(this.#chooseMember(), next);
    };
    let mayBeThere = false;
    let reply = await this.#caller.call(member, tracked);
    for (let sent = 1; reply.outcome !== "ok"; sent++) {
      mayBeThere ||= reply.outcome === "unknown";
      request.isServed = reply.isServed === true;
      if (!addsKey || this.#isStopped || sent >= sendCount) {
        return this.#end(
          client,
          request,
          mayBeThere ? "unknown" : "notAppended",
        );
      }
      reply = await sendLater();
    }
    // A bug is not stored, so another attempt can still succeed.
    const isBug = (reply.value.result as HandlerReply).error?.isBug;
    if (isBug && mayBeThere) return this.#end(client, request, "unknown");
    this.#end(client, request, "ok", reply.value);
    if (!addsKey || isBug || !this.#random.chance(forgetRate)) return;
    const reuses = this.#group.world.workload.idempotency !== undefined &&
      this.#random.chance(0.3);
    await sendLater(
      reuses ? checks.track({ ...call, input: null }, key) : tracked,
    );
  }

  /**
   * Sends a command of a session. If the client chose the sequence number, it
   * may retry after an error. It makes at most `sendCount` attempts.
   */
  async #sendNumbered(
    client: SimClient,
    member: SimMember,
    { command, request }: {
      readonly request: ClientRequest;
      readonly command: unknown;
    },
  ): Promise<void> {
    const { forgetRate, sendCount } = this.#group.options.sessions;
    const { marks } = this.#group;
    const sequence = this.#number(client);
    const key = `${sequence} ${digestValue(command)}`;
    const isRetry = sequence !== undefined && client.numbered.has(key);
    client.numbered.add(key);
    const ask = this.#prepare(client, command, sequence);
    let target = member;
    let mayBeThere = false;
    for (let sent = 1;; sent++) {
      const reply = await ask(target);
      if (reply.outcome === "ok") {
        const index = this.#findEffectIndex(target, reply.value);
        // The client sent an equal command with this sequence number before.
        // The result may belong to the earlier command.
        if (isRetry) return this.#end(client, request, "unknown");
        this.#end(client, request, "ok", { ...reply.value, index });
        if (sequence === undefined || !this.#random.chance(forgetRate)) {
          return;
        }
        return await this.#retryLostResponse(target, reply.value, ask);
      }
      const isReused = isRaftError(reply.error, "sequenceReused");
      if (isReused) marks.hit("sessionSequenceReused");
      const isExpired = isRaftError(reply.error, "sessionExpired");
      if (isExpired) {
        marks.hit("sessionExpired");
        client.name = undefined;
        client.open = undefined;
      }
      mayBeThere ||= reply.outcome === "unknown";
      request.isServed = reply.isServed === true;
      const isOver = isReused || isExpired || this.#isStopped ||
        sequence === undefined || sent >= sendCount;
      if (isOver) {
        const isKnown = isReused || !mayBeThere;
        return this.#end(client, request, isKnown ? "notAppended" : "unknown");
      }
      marks.hit("sessionResent");
      await this.#pause();
      target = this.#chooseMember();
    }
  }

  /** Assigns a command its identity once, so that every retry reuses it. */
  #prepare(
    client: SimClient,
    command: unknown,
    sequence: number | undefined,
  ): Ask {
    const { name } = client;
    const afterIndex = client.isAnchoring ? this.seenIndex : undefined;
    const numbered = sequence === undefined ? {} : { sequence, afterIndex };
    return (target) =>
      this.#connections.call(
        target,
        "propose",
        (handle, signal) =>
          this.#sessionAt(client, handle, name)
            .propose(command, {
              ...numbered,
              forward: target.config.forwardProposals !== false,
              signal,
            }),
      );
  }

  /**
   * Simulates a lost response: the client retries, possibly on another member,
   * and must get the same result.
   */
  async #retryLostResponse(
    before: SimMember,
    { result }: Applied,
    ask: Ask,
  ): Promise<void> {
    await this.#pause();
    const target = this.#chooseMember();
    const reply = await ask(target);
    if (reply.outcome !== "ok") return;
    const { marks } = this.#group;
    marks.hit("sessionAnsweredAgain");
    if (target !== before) marks.hit("sessionAnsweredElsewhere");
    if (isSame(reply.value.result, result)) return;
    fail(
      "exactlyOnce",
      `Member ${target.id} returned a different result for a retried command than member ${before.id}`,
    );
  }

  /** The next sequence number; `undefined` if the session chooses it. */
  #number(client: SimClient): number | undefined {
    const { renewRate, reopenRate } = this.#group.options.sessions;
    const isNew = client.isCounting
      ? client.name === undefined
      : client.open === undefined;
    if (isNew || this.#random.chance(renewRate)) {
      const hasName = client.isCounting || this.#random.chance(0.5);
      client.name = hasName ? `client ${++this.#names}` : undefined;
      // Once such a client is evicted, the group refuses its low sequence
      // numbers.
      client.nextSequence = this.#names % 2 === 0 ? 0 : this.#serial;
      client.numbered.clear();
      client.open = undefined;
    } else if (
      client.name !== undefined && this.#random.chance(reopenRate)
    ) {
      // Reusing a sequence number with a later `afterIndex` can count as a new
      // command.
      if (!client.isAnchoring) {
        client.nextSequence = this.#random.below(client.nextSequence + 1);
      }
      client.open = undefined;
    }
    return client.isCounting ? client.nextSequence++ : undefined;
  }

  #sessionAt(
    client: SimClient,
    handle: GroupHandle,
    name: string | undefined,
  ): Session<unknown, unknown> {
    const { open } = client;
    if (open?.handle === handle && open.name === name) return open.session;
    // An anonymous client keeps the name that its last session was assigned.
    const given = open?.name === undefined ? open?.session.client : undefined;
    const chosen = name ?? given;
    const session = chosen === undefined
      ? handle.session()
      : handle.session(chosen);
    client.open = { handle, name, session };
    return session;
  }

  #end(
    client: SimClient,
    request: ClientRequest,
    outcome: Outcome,
    { index, result }: Partial<Applied> = {},
  ): void {
    const { marks, oracle } = this.#group;
    const returnedAt = ++this.#order;
    request.isOver = true;
    request.outcome = outcome;
    if (outcome === "unknown") marks.hit("writeOutcomeUnknown");
    else request.returnedAt = returnedAt;
    if (outcome !== "ok" || index === undefined) return;
    if (request.operation.type === "command") {
      marks.hit("writeAcknowledged");
      request.result = result;
      request.entry = { index, term: oracle.committed.termAt(index) };
    } else {
      request.answer = result;
      request.readAt = index;
    }
    client.seen.push(result);
    if (client.seen.length > MEMORY_COUNT) client.seen.shift();
    if (request.consistency === "stale") return;
    if (index < request.minIndex) {
      fail(
        "linearizability",
        `Member ${request.member} answered as of index ${index}, but an earlier operation had already seen index ${request.minIndex}`,
      );
    }
    this.seenIndex = Math.max(this.seenIndex, index);
  }

  /** Index at which a session command took effect. */
  #findEffectIndex(member: SimMember, { index, result }: Applied): LogIndex {
    return this.#group.sessions?.acknowledged(member.id, index, result) ??
      index;
  }

  #checkWrite(
    { core, id }: SimMember,
    command: unknown,
    { index, result }: Committed<unknown>,
  ): void {
    const { machines, oracle } = this.#group;
    const applied = machines.resultAt(index);
    if (core?.role !== "leader") this.#group.marks.hit("writeThroughFollower");
    if (
      oracle.committed.commandDigestAt(index) === digestValue(command) &&
      applied !== undefined && isSame(applied.value, result)
    ) return;
    fail(
      "acknowledgedDurable",
      `Member ${id} acknowledged a command or result that differs from the one at index ${index}`,
    );
  }

  #drawConsistency(operation: Operation<unknown, unknown>): ReadConsistency {
    if (operation.type === "command" || this.#isStopped) return "linearizable";
    const { leaseRate, staleRate } = this.#group.options.protocol;
    if (this.#random.chance(leaseRate)) return "lease";
    return this.#random.chance(staleRate) ? "stale" : "linearizable";
  }

  #pause(): Promise<void> {
    const delay = this.#random.below(this.#group.options.clients.timeoutMs);
    return this.#group.time.sleep(delay, { type: "client" });
  }
}

function newClient(
  kind: Pick<SimClient, "isAnchoring" | "isCounting" | "isNumbered">,
): SimClient {
  return {
    ...kind,
    seen: [],
    name: undefined,
    nextSequence: 0,
    numbered: new Set(),
    open: undefined,
  };
}
