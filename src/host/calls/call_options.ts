/**
 * Schemas for call options, shared by members and remote clients.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  abortSignal,
  callback,
  type CallShape,
  numberWhere,
  wholeNumber,
} from "../../codec/options.ts";
import type {
  BackupOptions,
  ProposeOptions,
  PurgeOptions,
  ReadOptions,
  WaitOptions,
} from "../options.ts";

export const EVENT_OPTIONS: CallShape<Pick<WaitOptions, "signal">> = {
  signal: abortSignal(),
};

export const WAIT_OPTIONS: CallShape<WaitOptions> = {
  ...EVENT_OPTIONS,
  timeoutMs: numberWhere((ms) => ms > 0, "a number above 0"),
};

/** The options of calls that a member can forward to the leader. */
export const FORWARD_OPTIONS: CallShape<
  Omit<ProposeOptions, "onAppended">
> = {
  ...WAIT_OPTIONS,
  forward: z.boolean(),
};

export const PROPOSE_OPTIONS: CallShape<ProposeOptions> = {
  ...FORWARD_OPTIONS,
  onAppended: callback(),
};

export const READ_OPTIONS: CallShape<ReadOptions> = {
  ...FORWARD_OPTIONS,
  consistency: z.enum(["linearizable", "lease", "stale"]),
  minIndex: wholeNumber(0),
};

export const PURGE_OPTIONS: CallShape<PurgeOptions> = {
  ...WAIT_OPTIONS,
  step: z.enum(["prepare", "finish"]),
};

export const BACKUP_OPTIONS: CallShape<BackupOptions> = {
  ...WAIT_OPTIONS,
  consistency: z.enum(["linearizable", "stale"]),
};
