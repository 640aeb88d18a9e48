/**
 * Checks the results of `member.commands` against what the machines applied.
 *
 * @module
 */
import type { NamedCall } from "../../contracts/named_calls.ts";
import type { LogIndex, MemberId } from "../../core/types.ts";
import { describeBoth, describeData } from "../../testing/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import { fail } from "../base/violation.ts";
import type { KeyChecks } from "./key_checks.ts";
import { addTag, splitReply, type Untagged } from "./tagged_requests.ts";

/** The result of a command, and the index of an entry that contains it. */
export interface Applied {
  readonly index: LogIndex;
  readonly result: unknown;
}

interface AppliedEffect extends Applied {
  /** The position of the call in its entry. */
  readonly position: number;
}

/** The commands that the clients of a defined machine have sent. */
export class CommandChecks {
  readonly keys: KeyChecks;
  /** Lets a workload add checks of its own to {@linkcode applied}. */
  onApplied: ((request: Untagged, applied: Applied) => void) | undefined;
  readonly #byTag: TrackedCommand[] = [];

  constructor(keys: KeyChecks) {
    this.keys = keys;
  }

  track(call: NamedCall, idempotencyKey?: string): TrackedCommand {
    const command = new TrackedCommand(
      call,
      this.#byTag.length,
      idempotencyKey,
    );
    this.#byTag.push(command);
    return command;
  }

  /** Called the first time that any machine applies an entry. */
  applied(request: Untagged, { index, result: reply }: Applied): void {
    this.onApplied?.(request, { index, result: reply });
    for (const [position, result] of splitReply(request, reply).entries()) {
      const command = this.#byTag[request.tags[position] ?? -1];
      const isKnown = command?.keyed &&
        this.keys.applied(command.keyed, result);
      if (isKnown || result.refused !== undefined) continue;
      command?.applied({ index, position, result });
    }
  }
}

/** Checks that the calls of one sender take effect in the order in which it made them. */
export class CallOrder {
  /** In the order of the calls, which can differ from that of `add`. */
  readonly #commands: TrackedCommand[] = [];

  /** Ignores a command without an effect, such as one whose key was known. */
  add(command: TrackedCommand): void {
    if (!command.hasEffect) return;
    const at = this.#commands.findLastIndex(({ tag }) => tag < command.tag) + 1;
    command.assertFollows(this.#commands[at - 1]);
    this.#commands[at]?.assertFollows(command);
    this.#commands.splice(at, 0, command);
  }
}

/** One command, which its client may retry if it has an idempotency key. */
export class TrackedCommand {
  /** Increases with each command. */
  readonly tag: number;
  readonly tagged: NamedCall;
  /** Set if the simulator has given the call a key. */
  readonly keyed: NamedCall | undefined;
  sentCount = 0;
  /** Checks its effect, even if its caller has given up. A retry has no order. */
  order: CallOrder | undefined;
  readonly #call: NamedCall;
  /** Number of attempts that have not failed with `notAppended`. */
  #possibleCount = 0;
  /** A keyed command runs again after a bug, and after its key has expired. */
  readonly #effects: AppliedEffect[] = [];

  constructor(call: NamedCall, tag: number, idempotencyKey?: string) {
    this.#call = call;
    this.tag = tag;
    this.keyed = idempotencyKey ? { ...call, idempotencyKey } : undefined;
    this.tagged = addTag(this.keyed ?? call, tag);
  }

  get hasEffect(): boolean {
    return this.#effect !== undefined;
  }

  sent(): void {
    this.sentCount++;
    this.#possibleCount++;
  }

  notAppended(): void {
    this.#possibleCount--;
    this.#assertPossible();
  }

  applied(effect: AppliedEffect): void {
    if (this.#effect && (this.keyed === undefined || this.sentCount === 1)) {
      fail(
        "exactlyOnce",
        `The command ${this.#text} took effect at index ${this.#effect.index} and again at ${effect.index}`,
      );
    }
    this.#effects.push(effect);
    this.#assertPossible();
    if (this.sentCount === 1) this.order?.add(this);
  }

  /** Checks the result that a caller got, and returns the command's effect. */
  acknowledged(
    id: MemberId,
    result: unknown,
    redact = (result: unknown) => result,
  ): Applied {
    const own = this.#effects.find((effect) =>
      isSame(redact(result), redact(effect.result))
    );
    if (own !== undefined) return own;
    const effect = this.#effect ?? fail(
      "acknowledgedDurable",
      `Member ${id} acknowledged the command ${this.#text}, which has not taken effect`,
    );
    const [found, wanted] = describeBoth(result, effect.result);
    fail(
      "exactlyOnce",
      `Member ${id} returned ${found} for the command ${this.#text}, but its result at index ${effect.index} is ${wanted}`,
    );
  }

  assertFollows(earlier: TrackedCommand | undefined): void {
    if (earlier === undefined) return;
    const [own, other] = [this.#effect, earlier.#effect];
    if (own === undefined || other === undefined) return;
    if ((own.index - other.index || own.position - other.position) > 0) return;
    fail(
      "callOrder",
      `The command ${this.#text} at index ${own.index} overtook ${earlier.#text} at index ${other.index}, an earlier call of the same sender`,
    );
  }

  get #effect(): AppliedEffect | undefined {
    return this.#effects[0];
  }

  get #text(): string {
    return describeData(this.#call);
  }

  #assertPossible(): void {
    if (
      this.#effect === undefined || this.#possibleCount >= this.#effects.length
    ) return;
    fail(
      "acknowledgedDurable",
      `The command ${this.#text} failed with the outcome notAppended, but took effect at index ${this.#effect.index}`,
    );
  }
}
