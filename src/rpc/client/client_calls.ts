/**
 * Prepares calls for sending. The clients for HTTP and Durable Objects share
 * this code.
 *
 * @module
 */
import * as z from "zod/mini";
import { checkOptions } from "../../codec/options.ts";
import {
  checkTextOption,
  type NamedCall,
} from "../../contracts/named_calls.ts";
import type { LogIndex } from "../../core/types.ts";
import { WAIT_OPTIONS } from "../../host/calls/call_options.ts";
import type { WaitOptions } from "../../host/options.ts";
import type { Clock } from "../../util/clock.ts";
import { uniqueInteger } from "../../util/random.ts";

/** Options of a command that is called through a client. */
export interface RemoteCommandOptions extends WaitOptions {
  /**
   * Lets you repeat the call yourself, for example after the outcome `unknown`,
   * and get the first result, for one hour by default. The client's own retries
   * need no key.
   */
  readonly idempotencyKey?: string;
}

const COMMAND_OPTIONS = { ...WAIT_OPTIONS, idempotencyKey: z.unknown() };

/** Returns the command with its idempotency key, and the checked options. */
export function toCommand(
  call: NamedCall,
  options: RemoteCommandOptions,
): [NamedCall, RemoteCommandOptions] {
  options = checkOptions(`Cannot call ${call.name}`, options, COMMAND_OPTIONS);
  checkTextOption(call, options, "idempotencyKey", "notAppended");
  const { idempotencyKey } = options;
  return [idempotencyKey ? { ...call, idempotencyKey } : call, options];
}

/** Provides the name and the `afterIndex` of each new session. */
export class SessionSource {
  /** The log that `recentIndex` belongs to, if the member has named it. */
  historyId: string | undefined;
  readonly #clock: Clock;
  #index: LogIndex = 0;
  #expiresAt = -Infinity;
  #expiresAtWall = -Infinity;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** An index after which the group should still remember every session. */
  get recentIndex(): LogIndex | undefined {
    // The monotonic clock may stand still while a device sleeps.
    const isRecent = this.#clock.now() < this.#expiresAt &&
      this.#clock.wallNow() < this.#expiresAtWall;
    return isRecent ? this.#index : undefined;
  }

  newName(): string {
    const draw = () => uniqueInteger(() => this.#clock.random()).toString(36);
    return draw() + draw();
  }

  observe(index: LogIndex, validMs: number, historyId?: string): void {
    this.historyId = historyId;
    this.#index = index;
    this.#expiresAt = this.#clock.now() + validMs;
    this.#expiresAtWall = this.#clock.wallNow() + validMs;
  }

  /**
   * Discards the index after `sessionExpired`, since it may predate a restore.
   */
  forget(): void {
    this.#expiresAt = -Infinity;
  }
}
