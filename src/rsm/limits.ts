/**
 * Limits on the data that a group stores about its session clients.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  type OptionShape,
  parseOptions,
  wholeNumber,
} from "../codec/options.ts";

/**
 * Limits on the data that a group stores about its session clients. The limits
 * determine which commands are applied, so they are part of the replicated
 * state. They reach every member through the log, which makes it safe to start
 * members with different options.
 *
 * If the group has dropped the data about a command, it refuses the command
 * with `sessionExpired` and never applies it again.
 *
 * The results of commands with a `sequence` have no age limit, but a purge drops
 * them. Other results expire after ten minutes.
 */
export interface SessionLimitOptions {
  /**
   * Maximum number of clients whose results are stored, at least 1. Beyond this
   * limit, the group retires the least recently active client and drops its
   * results. Retries of that client's earlier commands are then refused, but
   * its new commands are still applied.
   *
   * @default {10_000}
   */
  readonly maxClients?: number | undefined;
  /**
   * Maximum number of clients that the group remembers after dropping their
   * results (retired clients), at least 0. The group stores the highest
   * sequence number of each, which takes about 200 bytes. Beyond this limit it
   * forgets the client that retired first. It then refuses every command that
   * could be a retry by this client, see
   * `docs/guides/machine-classes.md#forgotten-clients`.
   *
   * The limit applies separately to clients that choose their own sequence
   * numbers without passing `afterIndex`, and to all other clients.
   *
   * @default {ten times maxClients}
   */
  readonly maxRetiredClients?: number | undefined;
  /**
   * Number of results stored per client, at least 1. The results with the
   * highest sequence numbers are kept. This is also the number of commands that
   * a client can have in progress at the same time. A remote client uses one
   * result per batch, and its retry fails once this many have followed.
   *
   * @default {1_024}
   */
  readonly maxResultsPerClient?: number | undefined;
  /**
   * Number of results stored for all clients together, at least
   * `maxResultsPerClient`. Each takes about 350 bytes in addition to the result
   * itself. Beyond this limit, the group retires the least recently active
   * clients and drops their results, as with `maxClients`. The default is
   * raised to `maxResultsPerClient` if that is higher.
   *
   * @default {262_144}
   */
  readonly maxResults?: number | undefined;
  /**
   * Total size of the stored results of all clients in bytes, at least 1.
   * Beyond this limit, the group removes the oldest results, regardless of
   * which client they belong to. A result larger than the limit is never
   * stored. A retry whose result is gone is refused, but the client's new
   * commands are still applied.
   *
   * @default {64 MiB}
   */
  readonly maxResultBytes?: number | undefined;
}

/** The limits with all defaults filled in. */
export type SessionLimits = {
  readonly [Name in keyof SessionLimitOptions]-?: number;
};

/**
 * The defaults must never change: a group uses them until its log sets other
 * limits, so members on different versions would disagree.
 */
export const SESSION_LIMITS: z.ZodMiniType<SessionLimits, SessionLimitOptions> =
  z.pipe(
    z.strictObject(
      {
        maxClients: z._default(wholeNumber(), 10_000),
        maxRetiredClients: z.optional(wholeNumber(0)),
        maxResultsPerClient: z._default(wholeNumber(), 1_024),
        maxResults: z.optional(wholeNumber()),
        maxResultBytes: z._default(wholeNumber(), 64 << 20),
      } satisfies OptionShape<SessionLimitOptions>,
    ),
    z.transform((given, { issues }) => {
      const { maxClients, maxResultsPerClient } = given;
      const {
        maxRetiredClients = Math.min(10 * maxClients, Number.MAX_SAFE_INTEGER),
        maxResults = Math.max(262_144, maxResultsPerClient),
      } = given;
      if (maxResults < maxResultsPerClient) {
        issues.push({
          code: "custom",
          path: ["maxResults"],
          input: maxResults,
          message: `at least maxResultsPerClient ${maxResultsPerClient}`,
        });
      }
      return { ...given, maxRetiredClients, maxResults };
    }),
  );

/**
 * Fills in the defaults.
 *
 * @throws {RangeError} If an option is out of range.
 */
export function parseLimits(options: SessionLimitOptions): SessionLimits {
  return parseOptions("Cannot limit sessions", SESSION_LIMITS, options);
}

/** The order of the limits in log entries and snapshots. */
const NAMES = [
  "maxClients",
  "maxRetiredClients",
  "maxResultsPerClient",
  "maxResults",
  "maxResultBytes",
] as const;

/** Converts limits to their form in the log and in snapshots. */
export function limitsToArray(limits: SessionLimits): number[] {
  return NAMES.map((name) => limits[name]);
}

/**
 * The inverse of {@linkcode limitsToArray}.
 *
 * @throws {RangeError} If a limit is missing or out of range.
 */
export function limitsFromArray(values: readonly number[]): SessionLimits {
  if (values.length !== NAMES.length) {
    throw new RangeError(
      `Cannot read session limits: found ${values.length}, expected ${NAMES.length}`,
    );
  }
  return parseLimits(
    Object.fromEntries(NAMES.map((name, at) => [name, values[at]])),
  );
}
