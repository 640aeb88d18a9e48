/**
 * Connections between clients and members.
 *
 * @module
 */
import { isRaftError } from "../../contracts/errors.ts";
import type { MemberId } from "../../core/types.ts";
import type { SimRandom } from "../base/prng.ts";
import { expectSettled } from "../checks/call_deadlines.ts";
import type { GroupHandle } from "../checks/member_view.ts";
import type { SimGroup } from "../world/group.ts";
import type { SimMember } from "../world/member.ts";

export type CallResult<T> =
  | { readonly outcome: "ok"; readonly value: T }
  | {
    readonly outcome: "notAppended" | "unknown";
    readonly error?: unknown;
    /**
     * True if the group processed the call but returned no result: the machine
     * refused it, or the member got the command through a snapshot.
     */
    readonly isServed?: boolean;
  };

/** Fraction of calls that the member must not forward to the leader. */
export const DIRECT_RATE = 0.05;

/** A defined machine refuses a call with these codes. */
const REFUSAL_CODES: readonly string[] = [
  "invalidCommand",
  "unknownCommand",
  "keyReused",
  "tooManyKeys",
  "storeFull",
];

interface CallLimits {
  readonly timeoutMs: number;
  /** Delay after which the signal aborts; `undefined` if it never does. */
  readonly abortMs: number | undefined;
}

interface OpenCall {
  readonly member: MemberId;
  readonly lose: () => void;
}

export class SimConnections {
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  readonly #calls = new Set<OpenCall>();

  constructor(group: SimGroup, random: SimRandom) {
    this.#group = group;
    this.#random = random;
    group.listen({ lost: (id) => this.#break(id) });
  }

  /** Breaks all connections to a member whose process has ended. */
  #break(id: MemberId): void {
    for (const call of this.#calls) if (call.member === id) call.lose();
  }

  /**
   * Calls a member as if over a connection. If its process dies or is paused
   * for too long, the outcome is unknown to the client.
   */
  call<T>(
    member: SimMember,
    kind: "propose" | "read",
    run: (handle: GroupHandle, signal: AbortSignal) => Promise<T>,
    limits?: CallLimits,
  ): Promise<CallResult<T>> {
    const { handle, host } = member;
    if (handle === undefined) {
      return Promise.resolve({ outcome: "notAppended" });
    }
    const { marks, time } = this.#group;
    const { abortMs, timeoutMs } = limits ?? this.#drawLimits();
    const controller = new AbortController();
    const startedAt = time.now;
    return new Promise((resolve) => {
      const end = (reply: CallResult<T>) => {
        this.#calls.delete(call);
        resolve(reply);
      };
      const call = {
        member: member.id,
        lose: () => end({ outcome: "unknown" }),
      };
      this.#calls.add(call);
      if (abortMs !== undefined) {
        const { process } = host;
        time.later(abortMs, { type: "abort" }, () => {
          process.enter(() => controller.abort(new Error("Client gave up")));
        });
      }
      const maxWaitMs = 2 * timeoutMs + 1_000;
      time.later(maxWaitMs, { type: "deadline" }, () => {
        if (this.#calls.has(call)) call.lose();
      });
      const settled = run(handle, controller.signal);
      expectSettled(time, host, { kind, settled, timeoutMs });
      settled.then(
        (value) => end({ outcome: "ok", value }),
        (error: unknown) => {
          if (isRaftError(error)) {
            marks.hit(`${kind}:${error.code}`);
            const isEarly = time.now - startedAt < timeoutMs / 2;
            const isCovered = kind === "propose" && error.code === "timeout" &&
              isEarly;
            if (isCovered) marks.hit("writeCoveredBySnapshot");
            const outcome = error.outcome ?? "notAppended";
            const isServed = isCovered || REFUSAL_CODES.includes(error.code);
            return end({ outcome, error, isServed });
          }
          if (controller.signal.aborted) marks.hit("callAborted");
          else time.fail(error);
          end({ outcome: "unknown", error });
        },
      );
    });
  }

  #drawLimits(): CallLimits {
    const { abortRate, timeoutMs } = this.#group.options.clients;
    const aborts = this.#random.chance(abortRate);
    const abortMs = aborts ? this.#random.below(timeoutMs) : undefined;
    return { abortMs, timeoutMs };
  }
}
