/**
 * A model of the idempotency keys that the simulated clients use.
 *
 * @module
 */
import type { CallOutcome } from "../../codec/batch.ts";
import type { NamedCall } from "../../contracts/named_calls.ts";
import {
  digestKey,
  KEY_BYTES,
  KEYS,
} from "../../machines/define/idempotency.ts";
import { decodeKey } from "../../machines/define/store/keys.ts";
import type { Write } from "../../machines/define/store/writes.ts";
import { describeData } from "../../testing/describe_data.ts";
import { isSame } from "../../util/is_same.ts";
import type { MarkCounter } from "../base/marks.ts";
import { fail } from "../base/violation.ts";
import type { AnyWorkload } from "../base/workload.ts";

interface StoredKey {
  readonly call: NamedCall;
  readonly outcome: CallOutcome;
  readonly storedAt: number;
}

export class KeyChecks {
  readonly #marks: MarkCounter;
  readonly #limits: AnyWorkload["idempotency"];
  readonly #stored = new Map<unknown, StoredKey>();
  #wallNow = Infinity;
  /** Sums only the forward moves of the leaders' clocks, so no key is older. */
  #time = 0;

  constructor(marks: MarkCounter, limits: AnyWorkload["idempotency"]) {
    this.#marks = marks;
    this.#limits = limits;
  }

  /** Called for each effect, in log order, with the time of its leader. */
  advance(wallNow: number, writes: readonly Write[]): void {
    this.#time += Math.max(0, wallNow - this.#wallNow);
    this.#wallNow = wallNow;
    for (const write of writes) {
      if (write.table !== KEYS || write.type !== "delete") continue;
      this.#expire(decodeKey(write.key));
    }
  }

  /** Returns true if the group knew the key, so that no handler may have run. */
  applied(call: NamedCall, outcome: CallOutcome): boolean {
    const id = digestKey(call);
    const first = this.#stored.get(id);
    if (first === undefined) {
      this.#add(id, call, outcome);
      return false;
    }
    const isRetry = isSame(call, first.call);
    this.#marks.hit(isRetry ? "keyReplayed" : "keyReused");
    const isRight = isRetry
      // A stored reply may not fit beside an upgrade.
      ? isSame(outcome, first.outcome) || outcome.refused === "tooLarge"
      : outcome.refused === "keyReused";
    return isRight ||
      refute(call, outcome, `its key belongs to ${describeData(first)}`);
  }

  #add(id: string, call: NamedCall, outcome: CallOutcome): void {
    if (outcome.refused === "keyReused") {
      refute(call, outcome, "its key is new");
    }
    if (outcome.refused === "tooManyKeys") {
      this.#marks.hit("keyRefused");
      const isEmpty = this.#limits !== undefined && this.#stored.size === 0;
      if (isEmpty) refute(call, outcome, "all keys have expired");
    }
    if (outcome.refused !== undefined || outcome.error?.isBug) return;
    this.#stored.set(id, { call, outcome, storedAt: this.#time });
    if (this.#stored.size * KEY_BYTES > (this.#limits?.maxBytes ?? Infinity)) {
      refute(call, outcome, "its key exceeds the quota for idempotency keys");
    }
  }

  #expire(id: unknown): void {
    const key = this.#stored.get(id);
    if (key === undefined) return;
    this.#stored.delete(id);
    this.#marks.hit("keyExpired");
    const ageMs = this.#time - key.storedAt;
    if (ageMs >= (this.#limits?.retentionMs ?? 0)) return;
    refute(key.call, key.outcome, `its key expired after only ${ageMs} ms`);
  }
}

function refute(call: NamedCall, outcome: CallOutcome, why: string): never {
  fail(
    "exactlyOnce",
    `The command ${describeData(call)} got ${
      describeData(outcome)
    }, but ${why}`,
  );
}
