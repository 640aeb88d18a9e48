/**
 * The options that all network transports share.
 *
 * @module
 */
import * as z from "zod/mini";
import { ADDRESS } from "../../src/codec/kinds/address.ts";
import { cleanValue } from "../../src/codec/kinds/confidential.ts";
import { adviseOnQuotes, SECRETS } from "../../src/codec/kinds/secret.ts";
import {
  callback,
  type OptionShape,
  parseOptions,
  wholeNumber,
  type WithDefaults,
} from "../../src/codec/options.ts";
import {
  DEFAULT_MAX_FRAME_BYTES,
  PROTOCOL_VERSIONS,
} from "../../src/codec/wire.ts";
import { systemClock, type TimerClock } from "../../src/util/clock.ts";
import { parseAddress } from "./channel.ts";

/** Options of a network transport. All have defaults. */
export interface LinkOptions {
  /**
   * Address to listen on, as `host:port`. Custom sockets that have
   * `checkAddress` use their own syntax instead. Default: the host's own address.
   * With `false`, the transport only sends. The workers of a `WorkerHost` need
   * this, because the main thread receives their messages.
   */
  readonly listen?: string | false | undefined;
  /**
   * Maximum size of a frame in bytes. It must be at least 1 KiB larger than
   * `maxEntryBytes` and `maxAppendBytes` of all groups. All hosts of a
   * deployment must use the same value. Above 32 MiB, also raise
   * `tuning.maxQueueBytes`.
   *
   * @default {16 MiB}
   */
  readonly maxFrameBytes?: number | undefined;
  /**
   * Closes the connection to a peer at the first ping after this many
   * milliseconds without messages. Nothing is lost, and the next message
   * reconnects. Without connections, a transport has no timers (except to renew
   * `tls`), so a Durable Object can hibernate. Only groups with `quiesceTicks`
   * become idle. Each host closes only its outbound connections, so set this on
   * all hosts. By default, one connection to each peer stays open.
   *
   * Running tasks and leader jobs keep the connections between voters open, so
   * that they can fail over, but leader jobs on a `WorkerHost` do not. A live
   * query keeps its group awake, unless the group has a witness. After a peer has
   * joined or restarted, a host with several groups stays awake for ten minutes,
   * unless `tuning.spreadLeaders` is `false`.
   *
   * While a connection is closed, `status()` may miss that the peer has failed.
   * `explain()` and `/readyz` reconnect to the voters, so the failure shows up
   * when you check again.
   */
  readonly idleMs?: number | undefined;
  /**
   * Range of protocol versions to use. Default: all supported versions. A
   * smaller range keeps a new version disabled during a rolling upgrade.
   *
   * @ignore
   */
  readonly protocol?:
    | { readonly min: number; readonly max: number }
    | undefined;
  /**
   * A shared secret with at least 32 random bytes in UTF-8, or a list of two.
   * The text of a file with one secret on each line works too.
   * Both hosts of a connection must prove that they know a common secret, and
   * their traffic is encrypted and protected against tampering.
   *
   * A host dials with the first secret and accepts either. To rotate without
   * downtime, roll out `[old, new]`, then `[new, old]`, then `[new]` to all
   * hosts. Pass a function to change secrets without a restart. It is called by
   * the constructor and for every new connection, and its errors make these
   * fail. It is also polled, and connections whose secret was removed are
   * closed.
   *
   * Without `secret`, `tls` and `insecure`, TCP and HTTP use a random secret in
   * `~/.balsa-secret`, which admits only processes of the same account. Hosts
   * without a common secret refuse each other with `wrongSecret`. `undefined`
   * is refused, because it is the value of a missing environment variable.
   */
  readonly secret?: Secrets | (() => Secrets | undefined) | undefined;
  /**
   * Timeouts and resource limits of connections.
   *
   * These options carry no compatibility promise: any release may change them.
   */
  readonly tuning?: {
    /**
     * Maximum number of bytes queued for one peer, including the current write.
     * If a frame would exceed this limit, `send` returns `false`, unless nothing
     * else waits. While the peer is known to be unreachable, the transport
     * instead drops the oldest frames. Heartbeats and votes have a connection of
     * their own, with a limit of 1 MiB.
     * Must be at least `maxFrameBytes`.
     *
     * @default {32 MiB}
     */
    readonly maxQueueBytes?: number | undefined;
    /**
     * Memory for incomplete frames of all connections, in bytes. One host may use
     * a quarter of it, or as much as one frame needs.
     *
     * @default {256 MiB}
     */
    readonly maxReceiveBytes?: number | undefined;
    /**
     * Time limit for connecting and the handshake, in milliseconds.
     *
     * @default {2_000}
     */
    readonly dialTimeoutMs?: number | undefined;
    /**
     * Time limit for the handshake of an incoming connection, in milliseconds.
     *
     * @default {3_000}
     */
    readonly handshakeTimeoutMs?: number | undefined;
    /**
     * Milliseconds between pings on a connection. After three consecutive pings
     * without a response, the peer counts as unreachable. The host then holds back
     * proposals for it.
     *
     * @default {250}
     */
    readonly keepaliveMs?: number | undefined;
    /**
     * Number of consecutive pings without a response after which a connection is
     * closed. It is replaced sooner if heartbeats are lost too, but a new connection
     * works.
     *
     * @default {20}
     */
    readonly maxMissedPings?: number | undefined;
    /**
     * Minimum reconnect backoff in milliseconds.
     *
     * @default {50}
     */
    readonly minBackoffMs?: number | undefined;
    /**
     * Maximum reconnect backoff in milliseconds. A returning peer is reconnected
     * within this time plus `dialTimeoutMs`. Keep it at or below half of the
     * election timeout.
     *
     * @default {250}
     */
    readonly maxBackoffMs?: number | undefined;
    /**
     * Maximum number of inbound connections. One host may use a quarter of them,
     * but at least 16, whatever ports it uses.
     *
     * @default {1_024}
     */
    readonly maxInbound?: number | undefined;
    /**
     * Maximum number of inbound connections without a finished handshake. Beyond
     * it, each new connection replaces a random one.
     *
     * @default {64}
     */
    readonly maxHalfOpen?: number | undefined;
  } | undefined;
}

/** Adds the option that only our own tests set. */
export interface InternalLinkOptions extends LinkOptions {
  /**
   * Returns uniform random numbers in `[0, 1)`. They determine the backoff
   * jitter and which connection is dropped beyond `maxHalfOpen`.
   */
  readonly random?: (() => number) | undefined;
}

type Tuning = WithDefaults<NonNullable<LinkOptions["tuning"]>>;

/**
 * One shared secret, or a list of one or two.
 *
 * @internal
 */
export type Secrets = string | readonly string[];

/**
 * {@linkcode LinkOptions} with all defaults and a clock.
 *
 * @internal
 */
export interface LinkConfig
  extends Omit<ParsedOptions, "secret" | "tuning">, Tuning {
  readonly clock: TimerClock;
  /** Returns the current secrets. Throws if they are not valid. */
  readonly secrets: (() => readonly string[]) | undefined;
  /** Ends the reason for a `wrongSecret` with its likely cause on this host. */
  readonly secretAdvice?: () => string;
}

/** Start of the error messages about options. */
export const CONFIGURING = "Cannot configure the transport";

const MAX_FRAME_LIMIT = 1 << 30;
/**
 * Upper bound for durations. Some are multiplied by `maxMissedPings`, and the
 * product must stay below 2^31 ms, beyond which timers fire at once.
 */
const MAX_MS = 600_000;
const MAX_BACKOFF_MS = 60_000;
const MAX_VERSION = 65_535;

type ParsedOptions =
  & WithDefaults<
    Pick<InternalLinkOptions, "maxFrameBytes" | "protocol" | "random">
  >
  & { readonly tuning: Tuning }
  & Pick<LinkOptions, "idleMs" | "listen" | "secret">;

/** The schemas of {@linkcode LinkOptions}, which each transport extends. */
export const LINK_OPTIONS: OptionShape<InternalLinkOptions, ParsedOptions> = {
  listen: z.optional(z.union([ADDRESS, z.literal(false)], {
    error: '"host:port" or false',
  })),
  maxFrameBytes: z._default(
    wholeNumber(4_096, MAX_FRAME_LIMIT),
    DEFAULT_MAX_FRAME_BYTES,
  ),
  idleMs: z.optional(wholeNumber(1, MAX_MS)),
  tuning: z.prefault(
    z.strictObject({
      maxQueueBytes: z._default(wholeNumber(), 32 << 20),
      maxReceiveBytes: z._default(wholeNumber(), 256 << 20),
      dialTimeoutMs: z._default(wholeNumber(1, MAX_MS), 2_000),
      handshakeTimeoutMs: z._default(wholeNumber(1, MAX_MS), 3_000),
      keepaliveMs: z._default(wholeNumber(1, MAX_MS), 250),
      maxMissedPings: z._default(wholeNumber(1, 1_000), 20),
      minBackoffMs: z._default(wholeNumber(1, MAX_BACKOFF_MS), 50),
      maxBackoffMs: z._default(wholeNumber(1, MAX_BACKOFF_MS), 250),
      maxInbound: z._default(wholeNumber(), 1_024),
      maxHalfOpen: z._default(wholeNumber(), 64),
    }),
    {},
  ),
  protocol: z._default(
    z.strictObject({
      min: wholeNumber(1, MAX_VERSION),
      max: wholeNumber(1, MAX_VERSION),
    }),
    PROTOCOL_VERSIONS,
  ),
  random: z._default(callback<() => number>(), () => Math.random),
  // Left to `checkSecrets`, because the usual messages would show the value.
  secret: z.optional(z.custom<LinkOptions["secret"]>()),
};

/**
 * Applies the defaults and checks the values and their relations. Ignores the
 * options that only one kind of transport has.
 *
 * @throws {TypeError} If an option is of the wrong type.
 * @throws {RangeError} If a value is out of range or contradicts another one.
 */
export function resolveLinkOptions(
  options: InternalLinkOptions,
  clock: TimerClock = systemClock(),
): LinkConfig {
  const checked = parseOptions(CONFIGURING, z.object(LINK_OPTIONS), options);
  const { secret: _secret, tuning, ...parsed } = checked;
  const relations = z.object({
    tuning: z.object({
      maxQueueBytes: wholeNumber(parsed.maxFrameBytes),
      maxReceiveBytes: wholeNumber(parsed.maxFrameBytes),
      maxBackoffMs: wholeNumber(tuning.minBackoffMs, MAX_BACKOFF_MS),
    }),
    protocol: z.object({ max: wholeNumber(parsed.protocol.min, MAX_VERSION) }),
  });
  parseOptions(CONFIGURING, relations, { ...parsed, tuning });
  if (typeof parsed.listen === "string") checkListenAddress(parsed.listen);
  return { ...parsed, ...tuning, clock, ...resolveSecrets(checked) };
}

/**
 * Enforces authentication for transports that cannot tell whether they are
 * publicly reachable.
 *
 * @throws {RangeError} If there is neither a secret nor `insecure`.
 */
export function requireSecret(config: LinkConfig, insecure = false): void {
  if (config.secrets !== undefined || insecure) return;
  throw new RangeError(
    `${CONFIGURING}: anyone who can connect could change the data. Protect it with the option \`secret\`. In a network that you trust, use \`insecure: true\``,
  );
}

/**
 * Validates `listen` up front, because `start` would misreport a malformed
 * address as `listenFailed` instead of a wrong option.
 */
function checkListenAddress(listen: string): void {
  try {
    parseAddress(listen);
  } catch (cause) {
    throw new RangeError(
      `${CONFIGURING}: listen is "${listen}", expected "host:port" or false`,
      { cause },
    );
  }
}

/** Validates the secrets now and every time they are read. */
function resolveSecrets(
  options: LinkOptions,
): Pick<LinkConfig, "secrets" | "secretAdvice"> {
  if (!("secret" in options)) return { secrets: undefined };
  const { secret } = options;
  const read = typeof secret === "function" ? secret : () => secret;
  let latest = checkSecrets(read());
  return {
    secrets: () => latest = checkSecrets(read()),
    secretAdvice: () => adviseOnQuotes(latest),
  };
}

/** The error messages must not contain the secrets. */
function checkSecrets(given: Secrets | undefined): readonly string[] {
  if (given === undefined) {
    throw new RangeError(
      "Cannot configure the transport: secret is undefined. If it comes from an environment variable, set that variable. To run without a secret in a network that you trust, leave the option out and set `insecure: true` (in startMember, `tcp.insecure`)",
    );
  }
  return cleanValue(SECRETS, given, `${CONFIGURING}: secret`);
}
