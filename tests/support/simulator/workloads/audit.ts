/**
 * Verifies every effect of a defined machine. Its handlers must depend only on
 * the state, the request, the clocks and the random numbers.
 *
 * @module
 */
import type { BatchReply } from "../../../../src/codec/batch.ts";
import { internalsOf } from "../../../../src/contracts/machine_internals.ts";
import type {
  NamedCall,
  Reply,
} from "../../../../src/contracts/named_calls.ts";
import type { CommittedCommand } from "../../../../src/contracts/state_machine.ts";
import type { LogIndex } from "../../../../src/core/types.ts";
import {
  encodeEffect,
  FIRE,
  parseEffect,
} from "../../../../src/machines/define/calls.ts";
import { TableMachine } from "../../../../src/machines/define/machine.ts";
import { FIELDS, META } from "../../../../src/machines/define/store/store.ts";
import type { Write } from "../../../../src/machines/define/store/writes.ts";
import { isIncompatible } from "../../../../src/rsm/versions.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import {
  splitReply,
} from "../../../../src/simulator/checks/tagged_requests.ts";
import {
  describeRequest,
  type Execution,
  type HandlerAudit,
  type Handlers,
} from "../../../../src/simulator/world/handlers.ts";
import { withVirtualGlobals } from "../../../../src/testing/virtual_globals.ts";
import { describeBoth } from "../../../../src/testing/describe_data.ts";
import { isRecord } from "../../../../src/util/is_object.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import { seededRandom } from "../../../../src/util/random.ts";
import { checkQuota } from "./quota_checks.ts";

/** A committed effect, and the calls that have made it. */
export interface LoggedEffect {
  readonly index: LogIndex;
  readonly calls:
    readonly (readonly [Partial<NamedCall>, Pick<Reply, "error">])[];
  readonly writes: readonly Write[];
}

export interface AuditParts {
  /**
   * Shared by all members: the executions that nobody has verified yet, who ran
   * them, and the size of that member's indexes.
   */
  readonly unverified: WeakMap<
    Execution,
    {
      readonly overheadBytes: number;
      readonly leader: Handlers;
    }
  >;
  /**
   * Set if the release after the last one is faulty. Returns true if this state
   * and all later ones must make a member refuse it.
   */
  readonly exposesFault: ((state: unknown) => boolean) | undefined;
  /** Called after this member has run the command of a timer. */
  readonly onTimer: (id: unknown) => void;
  /** Called before this member applies an effect. */
  readonly onEffect: (effect: LoggedEffect) => void;
  /** Called after an effect with these writes, and after a restore with none. */
  readonly checkState: (writes: readonly Write[] | undefined) => void;
}

export class EffectAudit implements HandlerAudit {
  /** The leader's quota, while a request is executed again. */
  quota: ((scale: number) => number) | undefined;
  readonly #handlers: Handlers;
  readonly #own: TableMachine;
  readonly #parts: AuditParts;
  /** The writes of the effect that is being applied. */
  #writes: readonly Write[] | undefined;

  constructor(handlers: Handlers, parts: AuditParts) {
    const { own } = handlers;
    if (!(own instanceof TableMachine)) {
      throw new TypeError("Cannot audit a machine that is not defined");
    }
    this.#handlers = handlers;
    this.#own = own;
    this.#parts = parts;
    // The secret is drawn once. A command that drew it would get other random
    // numbers when it is executed again.
    withVirtualGlobals(own, {
      wallNow: () => 0,
      now: () => 0,
      random: handlers.parts.random.float,
    }).inspect(own.view.draftCursorKey);
  }

  executed(execution: Execution): void {
    const { onTimer, unverified } = this.#parts;
    const { request } = execution;
    unverified.set(execution, {
      overheadBytes: this.#own.overheadBytes,
      leader: this.#handlers,
    });
    if (isRecord(request) && request.name === FIRE) onTimer(request.input);
  }

  checkedRelease(): void {
    const { exposesFault } = this.#parts;
    const { machine, parts: { executions }, versions } = this.#handlers;
    if (exposesFault === undefined || isIncompatible(versions)) return;
    if (!(machine instanceof TableMachine)) return;
    executions.isFaultExposed ||= machine.inspect(exposesFault) === true;
  }

  checkState(): void {
    const writes = this.#writes;
    this.#writes = undefined;
    this.#parts.checkState(writes);
  }

  applies({ command, ...entry }: CommittedCommand<unknown>): void {
    const execution = this.#handlers.parts.executions.at(entry);
    if (execution === undefined) return;
    const { reply, writes } = parseEffect(command);
    const requests = execution.batch?.calls ?? [execution.request];
    const calls = splitReply(execution, reply)
      .map((outcome, at) => [Object(requests[at]), Object(outcome)] as const);
    this.#writes = writes;
    this.#parts.onEffect({ index: entry.index, calls, writes });
    this.#verify(execution, command, entry.index);
  }

  /**
   * Executes the request of an entry again, on the state before the entry, with
   * the leader's time and random numbers. The effect must be the same.
   */
  #verify(execution: Execution, effect: unknown, index: LogIndex): void {
    const { unverified } = this.#parts;
    const { release, world } = this.#handlers.parts;
    if (execution.release !== release) return;
    const { overheadBytes = 0, leader } = unverified.get(execution) ??
      {};
    // An upgrade may store initial values that only the leader's process knows.
    const tables = parseEffect(effect).writes.map(({ table }) => table);
    const isUpgrade = tables.includes(META) && tables.includes(FIELDS);
    if (isUpgrade && leader !== this.#handlers) return;
    if (!unverified.delete(execution)) return;
    const machine = withVirtualGlobals(this.#own, {
      wallNow: () => execution.wallNow,
      now: () => execution.now,
      random: seededRandom(execution.seed),
    });
    const outcomes = splitReply(execution, parseEffect(effect).reply);
    checkQuota(this.#own, execution.quota, { effect, outcomes }, world.marks);
    // A leader counts the overhead of its applied state, which may be behind.
    const lag = this.#own.overheadBytes - overheadBytes;
    this.quota = (scale) => scale * execution.quota + lag;
    let expected = internalsOf(machine).effects?.fork().execute(
      execution.request,
      execution.place,
    );
    this.quota = undefined;
    if (execution.batch !== undefined) {
      // The load is a measurement of the leader's time, which does not repeat.
      const { load } = parseEffect(effect).reply as BatchReply;
      const { reply, ...changes } = parseEffect(expected);
      const value = splitReply(execution, reply);
      expected = encodeEffect({
        reply: load === undefined ? { value } : { value, load },
        ...changes,
      });
    }
    world.marks.hit("effectRepeated");
    if (isSame(expected, effect)) return;
    const [found, wanted] = describeBoth(effect, expected);
    fail(
      "stateMachineSafety",
      `The effect of ${
        describeRequest(execution)
      } at index ${index} is ${found}, but the state before this entry gives ${wanted}`,
    );
  }
}
