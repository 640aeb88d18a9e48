/**
 * Calls a defined machine through `member.commands` and `member.queries`. If
 * the member has no such method (a witness or an older release), the call is
 * sent untyped, and the group must refuse or forward it.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import {
  HandlerBugError,
  HandlerError,
  type NamedCall,
} from "../../contracts/named_calls.ts";
import type { CommandOptions } from "../../host/defined/named_calls.ts";
import { MAX_LEADERS } from "../../host/writes/proposal.ts";
import { TURN_MS } from "../../host/limits/turn_budget.ts";
import { LocalGroup } from "../../host/local_group.ts";
import type { ReadOptions } from "../../host/options.ts";
import type { SimRandom } from "../base/prng.ts";
import { fail } from "../base/violation.ts";
import {
  type Applied,
  CallOrder,
  type TrackedCommand,
} from "../checks/command_checks.ts";
import type { TrackedQuery } from "../checks/copied_queries.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";
import {
  type CallResult,
  DIRECT_RATE,
  type SimConnections,
} from "./connections.ts";
import { isRecord } from "../../util/is_object.ts";

/** Fraction of calls with the option `timeoutMs`. */
const TIMEOUT_RATE = 0.2;
/** Fraction of calls with a signal that never aborts. */
const SIGNAL_RATE = 0.2;
/** A session reports these errors only after it has retried until the deadline. */
const RETRIED = ["timeout", "noLeader", "leadershipLost"];

export type UntypedMethods<Options> = Readonly<
  Record<string, (input: unknown, options: Options) => Promise<unknown>>
>;

export class CommandCaller {
  readonly #group: SimGroup;
  readonly #connections: SimConnections;
  readonly #random: SimRandom;
  readonly #orders = new WeakMap<GroupHandle, CallOrder>();
  readonly #stopping = new WeakSet<GroupHandle>();

  constructor(group: SimGroup, connections: SimConnections, random: SimRandom) {
    this.#group = group;
    this.#connections = connections;
    this.#random = random;
  }

  stopping(handle: GroupHandle): void {
    this.#stopping.add(handle);
  }

  /**
   * Makes one attempt, and checks its outcome. The call starts synchronously, so
   * the commands of a client's batch reach the member in the same turn.
   */
  async call(
    member: SimMember,
    command: TrackedCommand,
  ): Promise<CallResult<Applied>> {
    const { handle } = member;
    if (handle === undefined) return { outcome: "notAppended" };
    const { marks, options: { clients }, time, world } = this.#group;
    const hasTimeout = !world.isCalm && this.#random.chance(TIMEOUT_RATE);
    const timeoutMs = hasTimeout ? 1 + this.#drawDelay() : clients.timeoutMs;
    const aborts = this.#random.chance(clients.abortRate);
    const hasSignal = aborts || this.#random.chance(SIGNAL_RATE);
    const isDirect = member.config.forwardProposals === false ||
      !world.isCalm && this.#random.chance(DIRECT_RATE);
    const isBatched = command.tagged.name in handle.commands;
    const wasStopping = this.#stopping.has(handle);
    const now = () => member.host.clock.mono(time.now);
    const startedIn = member.core?.term ?? 0;
    const startedAt = now();
    command.sent();
    if (isBatched) command.order = this.#orderOf(handle);
    const reply = await this.#connections.call(
      member,
      "propose",
      (_, signal) =>
        sendCommand(handle, command.tagged, {
          ...isDirect && { forward: false },
          ...hasTimeout && { timeoutMs },
          ...hasSignal && { signal },
        }),
      { timeoutMs, abortMs: aborts ? this.#drawDelay() : undefined },
    );
    if (reply.outcome === "ok") {
      marks.hit("commandAcknowledged");
      if (this.#stopping.has(handle)) {
        marks.hit("commandAcknowledgedWhileStopping");
      }
      const value = command.acknowledged(member.id, reply.value);
      return { ...reply, value };
    }
    const { error, outcome } = reply;
    if (outcome === "notAppended") command.notAppended();
    if (!isRaftError(error)) {
      if (error !== undefined) marks.hit("commandAborted");
    } else if (RETRIED.includes(error.code)) {
      if (hasTimeout) marks.hit("commandTimedOut");
      const hasLostLeaders = error.code === "leadershipLost" &&
        handle.status().term >= startedIn + MAX_LEADERS;
      if (hasLostLeaders) return reply;
      checkDeadline(member, error, startedAt + timeoutMs - now());
    } else if (error.code === "stopped" && !wasStopping && isBatched) {
      // A diverged member must not answer anything, so it cannot wait.
      if (LocalGroup.memberOf(handle)?.checks.hasDiverged) return reply;
      // A shutdown gives the waiting calls one election timeout.
      checkDeadline(member, error, startedAt + world.electionMs - now());
    }
    return reply;
  }

  #orderOf(handle: GroupHandle): CallOrder {
    return this.#orders.getOrInsertComputed(handle, () => new CallOrder());
  }

  /**
   * Favours short delays, so that they expire while the call is still pending.
   */
  #drawDelay(): number {
    const { timeoutMs } = this.#group.options.clients;
    return this.#random.below(this.#random.pick([1, 50, 500, timeoutMs]));
  }
}

function checkDeadline({ id }: SimMember, error: Error, leftMs: number): void {
  // Allow for `spendCpuTime`, which simulates a slow handler by adding `TURN_MS` to
  // the next clock reading.
  if (leftMs <= TURN_MS) return;
  fail(
    "progress",
    `Member ${id} gave up on a command ${leftMs} ms before its deadline: ${error.message}`,
  );
}

async function sendCommand(
  handle: GroupHandle,
  call: NamedCall,
  options: CommandOptions,
): Promise<unknown> {
  const commands: UntypedMethods<CommandOptions> = handle.commands;
  const { input, name, ...identity } = call;
  const method = commands[name];
  if (method === undefined) {
    return (await handle.session().propose(call, options)).result;
  }
  return await toReply(
    method(input, { ...options, ...identity as CommandOptions }),
  );
}

/** Sends `tracked` as the input. `WatchedMachine` unwraps the query from it. */
export function sendQuery(
  { machines: { copies } }: SimGroup,
  handle: GroupHandle,
  tracked: TrackedQuery,
  options: ReadOptions,
): Promise<unknown> {
  const queries: UntypedMethods<ReadOptions> = handle.queries;
  const { query } = tracked;
  const method = isRecord(query) ? queries[String(query.name)] : undefined;
  if (method === undefined) return handle.read(tracked, options);
  return copies.send(tracked, (input) => toReply(method(input, options)));
}

/** Converts the outcome of a method back to the reply of the machine. */
export async function toReply(outcome: Promise<unknown>): Promise<unknown> {
  try {
    return { value: await outcome };
  } catch (error) {
    if (error instanceof HandlerBugError) {
      return {
        error: { code: error.code, message: error.message, isBug: true },
      };
    }
    if (!(error instanceof HandlerError)) throw error;
    const { code, data, message } = error;
    return { error: { code, message, ...data !== undefined && { data } } };
  }
}
