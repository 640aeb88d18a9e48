/**
 * Limits on the data that a group stores about its session clients.
 *
 * @module
 */
import {
  checkCount,
  checkOptions,
  type OptionTable,
} from "../util/option_checks.ts";

/**
 * Limits on the data that a group stores about its session clients. The limits
 * determine which commands are applied, so they are part of the replicated
 * state. The log carries them to every member, so members may be started with
 * different options.
 *
 * If the group has dropped the data about a command, it refuses the command
 * with `sessionExpired` and never applies it again.
 *
 * @internal
 */
export interface SessionLimitOptions {
  /**
   * Maximum number of clients whose results are stored, at least 1. Beyond this
   * limit, the group retires the least recently active client and drops its
   * results. If this client retries an earlier command, the group refuses the
   * command. New commands of the client are still applied.
   *
   * @default {10_000}
   */
  readonly maxClients?: number | undefined;
  /**
   * Maximum number of retired clients, at least 0. The group stores the highest
   * sequence number of each, which takes about 200 bytes. Beyond this limit it
   * forgets the client that retired first. It then refuses every command that
   * could be a retry by this client, see `docs/sessions.md`.
   *
   * The limit applies twice: to the clients that choose their sequences and
   * pass no `afterIndex`, and to all others.
   *
   * @default {ten times maxClients}
   */
  readonly maxRetiredClients?: number | undefined;
  /**
   * Number of results stored per client, at least 1. The results with the
   * highest sequence numbers are kept. This is also the number of commands that
   * a client can have in progress at the same time.
   *
   * @default {1_024}
   */
  readonly maxResultsPerClient?: number | undefined;
  /**
   * Number of results stored for all clients together, at least
   * `maxResultsPerClient`. Each takes about 350 bytes in addition to the result
   * itself. Beyond this limit, the group retires the least recently active
   * clients and drops their results, as with `maxClients`.
   *
   * @default {262_144}
   */
  readonly maxResults?: number | undefined;
  /**
   * Total size of the stored results of all clients in bytes, at least 1.
   * Beyond this limit, the group removes the oldest results, whichever client
   * they belong to. It does not store a result that is larger than the limit.
   * If a command is retried and its result is not stored, the group refuses
   * the command. New commands of the client are still applied.
   *
   * @default {67_108_864}
   */
  readonly maxResultBytes?: number | undefined;
}

/** The limits with all defaults filled in. */
export type SessionLimits = {
  readonly [Name in keyof SessionLimitOptions]-?: number;
};

const OPTIONS: OptionTable<SessionLimitOptions> = {
  maxClients: null,
  maxRetiredClients: null,
  maxResultsPerClient: null,
  maxResults: null,
  maxResultBytes: null,
};

/**
 * Fills in the defaults. Every group uses the defaults until its log contains
 * other limits. The defaults must never change. Otherwise, members that run
 * different versions would disagree.
 *
 * @throws {RangeError} If an option is out of range.
 */
export function parseLimits(options: SessionLimitOptions): SessionLimits {
  const action = "Cannot limit sessions";
  checkOptions(action, options, OPTIONS);
  const maxClients = options.maxClients ?? 10_000;
  const maxResultsPerClient = options.maxResultsPerClient ?? 1_024;
  const limits: SessionLimits = {
    maxClients,
    maxRetiredClients: options.maxRetiredClients ?? 10 * maxClients,
    maxResultsPerClient,
    maxResults: options.maxResults ?? Math.max(262_144, maxResultsPerClient),
    maxResultBytes: options.maxResultBytes ?? 64 * 1024 * 1024,
  };
  checkCount(action, "maxClients", maxClients);
  checkCount(action, "maxRetiredClients", limits.maxRetiredClients, 0);
  checkCount(action, "maxResultsPerClient", maxResultsPerClient);
  checkCount(action, "maxResults", limits.maxResults, maxResultsPerClient);
  checkCount(action, "maxResultBytes", limits.maxResultBytes);
  return limits;
}

/** Converts limits to their form in the log and in snapshots. */
export function limitsToArray(limits: SessionLimits): number[] {
  return [
    limits.maxClients,
    limits.maxRetiredClients,
    limits.maxResultsPerClient,
    limits.maxResults,
    limits.maxResultBytes,
  ];
}

/**
 * The inverse of {@linkcode limitsToArray}.
 *
 * @throws {RangeError} If a limit is missing or out of range.
 */
export function limitsFromArray(values: readonly number[]): SessionLimits {
  if (values.length !== 5) {
    throw new RangeError(
      `Cannot read session limits: found ${values.length}, expected 5`,
    );
  }
  const [
    maxClients,
    maxRetiredClients,
    maxResultsPerClient,
    maxResults,
    maxResultBytes,
  ] = values;
  return parseLimits({
    maxClients,
    maxRetiredClients,
    maxResultsPerClient,
    maxResults,
    maxResultBytes,
  });
}
