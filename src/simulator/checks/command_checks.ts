/**
 * Checks the results of `member.commands` against what the machines applied.
 * These calls return no log index and may be identical, so each one carries a
 * unique tag.
 *
 * @module
 */
import type { NamedCall } from "../../contracts/named_calls.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import { describeBoth, describeData } from "../../util/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import { fail } from "../base/violation.ts";
import { isRecord } from "../base/records.ts";

/** The result of a command, and the index of an entry that contains it. */
export interface Applied {
  readonly index: LogIndex;
  readonly result: unknown;
}

/** A request split from its tag. Timers and migrations have no tag. */
export interface Untagged {
  readonly request: unknown;
  readonly tag: number | undefined;
}

/** Recovers the workload's original request. */
export function removeTag(request: unknown): Untagged {
  if (isRecord(request) && isRecord(request.input)) {
    const { $tag: tag, input } = request.input;
    if (typeof tag === "number") {
      return { request: { name: request.name, input }, tag };
    }
  }
  return { request, tag: undefined };
}

/** The commands that the clients of a defined machine have sent. */
export class CommandChecks {
  readonly #byTag: TrackedCommand[] = [];

  track(call: NamedCall): TrackedCommand {
    const command = new TrackedCommand(call, this.#byTag.length);
    this.#byTag.push(command);
    return command;
  }

  /** Called the first time that any machine applies an entry. */
  applied(tag: number | undefined, effect: Applied): void {
    if (tag !== undefined) this.#byTag[tag]?.applied(effect);
  }
}

/** One command, which its client may retry with the same sequence number. */
export class TrackedCommand {
  readonly tagged: NamedCall;
  readonly #call: NamedCall;
  /** Number of attempts that have not failed with `notAppended`. */
  #possibleCount = 0;
  #effect: Applied | undefined;

  constructor(call: NamedCall, tag: number) {
    this.#call = call;
    this.tagged = { name: call.name, input: { $tag: tag, input: call.input } };
  }

  sent(): void {
    this.#possibleCount++;
  }

  notAppended(): void {
    this.#possibleCount--;
    this.#assertPossible();
  }

  applied(effect: Applied): void {
    if (this.#effect !== undefined) {
      fail(
        "exactlyOnce",
        `The command ${this.#text} took effect at index ${this.#effect.index} and again at ${effect.index}`,
      );
    }
    this.#effect = effect;
    this.#assertPossible();
  }

  /** Checks the result that a caller got, and returns the command's effect. */
  acknowledged(id: MemberId, result: unknown): Applied {
    const effect = this.#effect ?? fail(
      "acknowledgedDurable",
      `Member ${id} acknowledged the command ${this.#text}, which has not taken effect`,
    );
    if (isSame(result, effect.result)) return effect;
    const [found, wanted] = describeBoth(result, effect.result);
    fail(
      "exactlyOnce",
      `Member ${id} returned ${found} for the command ${this.#text}, but its result at index ${effect.index} is ${wanted}`,
    );
  }

  get #text(): string {
    return describeData(this.#call);
  }

  #assertPossible(): void {
    if (this.#effect === undefined || this.#possibleCount > 0) return;
    fail(
      "acknowledgedDurable",
      `The command ${this.#text} failed with the outcome notAppended, but took effect at index ${this.#effect.index}`,
    );
  }
}
