/**
 * Checks what the callers of the remote client get against what the log holds.
 *
 * The unit is one call of the client, however many copies of its request are
 * sent. A user's retry with the same key is a new call, with a tag of its own.
 *
 * @module
 */
import type { CallOutcome } from "../../../../src/codec/batch.ts";
import type { RaftError } from "../../../../src/contracts/errors.ts";
import type {
  NamedCall,
  Reply,
} from "../../../../src/contracts/named_calls.ts";
import type { LogIndex, MemberId } from "../../../../src/core/types.ts";
import { fail } from "../../../../src/simulator/base/violation.ts";
import {
  type Applied,
  CallOrder,
  type CommandChecks,
  type TrackedCommand,
} from "../../../../src/simulator/checks/command_checks.ts";
import {
  splitReply,
  type Untagged,
} from "../../../../src/simulator/checks/tagged_requests.ts";
import {
  describeBoth,
  describeData,
} from "../../../../src/testing/describe_data.ts";
import { isSame } from "../../../../src/util/is_same.ts";
import { getOrAdd } from "../../../../src/util/maps.ts";

export const USER_HEADER = "user";
export const USERS: readonly string[] = ["ada", "bob", "guest"];
/** Her commands have two identities. */
const MIXED_USER = "ada";

/** What the leader has made of a call, and the entry that says so. */
interface Decision {
  readonly index: LogIndex;
  readonly outcome: CallOutcome;
}

/**
 * The policy of `authorize`. It depends on the name too, so that the calls of one
 * request have different identities, and only some of them are denied.
 */
export function identify(user: string, name: string): string | undefined {
  if (user === "guest" && ["transfer", "statement"].includes(name)) return;
  const isClerk = user === MIXED_USER && ["capture", "note"].includes(name);
  return isClerk ? `clerk of ${user}` : user;
}

export class RemoteChecks {
  readonly #commands: CommandChecks;
  readonly #byTag = new Map<unknown, RemoteCommand>();
  /** By user, because equal headers are ordered whatever their identities are. */
  readonly #orders = new Map<string, CallOrder>();

  constructor(commands: CommandChecks) {
    this.#commands = commands;
    commands.onApplied = (request, applied) => this.#applied(request, applied);
  }

  /** @param earlier The previous call with the same key. */
  track(
    call: NamedCall,
    user: string,
    key: string | undefined,
    earlier: RemoteCommand | undefined,
  ): RemoteCommand {
    const caller = identify(user, call.name);
    const tracked = this.#commands.track({ ...call, caller }, key);
    tracked.order = getOrAdd(this.#orders, user, () => new CallOrder());
    const command = new RemoteCommand(tracked, earlier);
    this.#byTag.set(tracked.tag, command);
    return command;
  }

  /** Finds a command by its tagged input. */
  find(input: unknown): RemoteCommand | undefined {
    return this.#byTag.get(Object(input).$tag);
  }

  #applied(request: Untagged, { index, result }: Applied): void {
    const outcomes = splitReply(request, result);
    const calls = request.batch?.calls ?? [request.request];
    for (const [at, tag] of request.tags.entries()) {
      const [command, outcome] = [this.#byTag.get(tag), outcomes[at]];
      if (command === undefined || outcome === undefined) continue;
      command.decided({ index, outcome }, Object(calls[at]).caller);
    }
  }
}

/** One call of a command. */
export class RemoteCommand {
  /** Its `caller` is the expected identity, or `undefined` if it is denied. */
  readonly tagged: NamedCall;
  readonly #tracked: TrackedCommand;
  readonly #earlier: RemoteCommand | undefined;
  #decision: Decision | undefined;

  constructor(
    tracked: TrackedCommand,
    earlier: RemoteCommand | undefined,
  ) {
    this.tagged = tracked.tagged;
    this.#tracked = tracked;
    this.#earlier = earlier;
    // This allows one effect, with or without a key.
    tracked.sent();
  }

  get isDecided(): boolean {
    return this.#decision !== undefined;
  }

  get hasMetBug(): boolean {
    const outcome = this.#decision?.outcome;
    return outcome?.refused === undefined && outcome?.error?.isBug === true;
  }

  /** True if it has the result of an earlier call with its key. */
  get hasFirstResult(): boolean {
    const first = this.#firstResult;
    return first !== undefined &&
      isSame(first.outcome, this.#decision?.outcome);
  }

  decided(decision: Decision, caller: unknown): void {
    const { index, outcome } = decision;
    const expected = this.tagged.caller;
    if (expected === undefined) {
      this.#fail(`is denied, but has reached the log at index ${index}`);
    }
    if (caller !== expected) {
      this.#fail(`ran at index ${index} for the caller ${caller}`);
    }
    const first = this.#decision ??= decision;
    if (isSame(first.outcome, outcome)) return;
    const [before, now] = describeBoth(first.outcome, outcome);
    this.#fail(`got ${before} at index ${first.index}, and ${now} at ${index}`);
  }

  /** Checks a value or a handler's error, and returns the index of its entry. */
  acknowledged(by: MemberId, reply: Reply): LogIndex {
    const { index, outcome } = this.#decision ??
      this.#fail(`has not run, but member ${by} has acknowledged it`);
    if (isSame(redact(reply), redact(outcome))) return index;
    const [found, wanted] = describeBoth(reply, outcome);
    this.#fail(`got ${wanted} at index ${index}, but its caller got ${found}`);
  }

  notAppended({ code }: RaftError): void {
    this.#tracked.notAppended();
    const outcome = this.#decision?.outcome;
    const hasResult = outcome === undefined
      ? this.#firstResult !== undefined
      : outcome.refused === undefined;
    if (!hasResult) return;
    this.#fail(`failed with ${code} and notAppended, but its key has a result`);
  }

  /** What an earlier call has stored under the key. */
  get #firstResult(): Decision | undefined {
    const earlier = this.#earlier;
    if (earlier === undefined) return undefined;
    const decision = earlier.#decision;
    const isStored = decision !== undefined && !earlier.hasMetBug &&
      decision.outcome.refused === undefined;
    return isStored ? decision : earlier.#firstResult;
  }

  #fail(what: string): never {
    fail("exactlyOnce", `The remote call ${describeData(this.tagged)} ${what}`);
  }
}

/** Checks that a query got its own answer, and returns the index of the read. */
export function checkAnswer(
  user: string,
  call: NamedCall,
  reply: Reply,
): LogIndex {
  const { readAt, ...echo } = Object(reply.value);
  const isAdmitted = identify(user, call.name) !== undefined;
  if (isAdmitted && isSame(echo, call.input)) return readAt;
  fail(
    "linearizability",
    `The remote query ${describeData(call)} of ${user} got ${
      describeData(reply)
    }`,
  );
}

/** No fault explains the error of another call, or one that blames the caller wrongly. */
export function checkRejection(
  user: string,
  call: NamedCall,
  { code, message }: RaftError,
): void {
  const [, named = call.name] = /Cannot call (\w+):/.exec(message) ?? [];
  const isWrong = named !== call.name || code === "sequenceReused" ||
    code === "keyReused" ||
    code === "forbidden" && identify(user, call.name) !== undefined;
  if (!isWrong) return;
  fail(
    "exactlyOnce",
    `The remote call ${
      describeData(call)
    } of ${user} failed with ${code}: ${message}`,
  );
}

/** Remote callers learn nothing about a handler's bug. */
function redact(outcome: unknown): unknown {
  return (outcome as Reply).error?.isBug ? "bug" : outcome;
}
