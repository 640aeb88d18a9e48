/**
 * Reads and checks the settings. The order of precedence is: flags, environment
 * variables, configuration file, defaults.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { AutopilotOptions, MemberAddress } from "@balsa/raft";
import { parseTime, usage, variableOf } from "@balsa/raft/internal/cli";
import * as z from "zod";
import type { ExitError } from "../util/exit.ts";
import { CLUSTER_FLAGS, SERVE_FLAGS } from "./flags.ts";
import { LOG_LEVELS, type LogSettings } from "../util/log.ts";
import { type ConfigSources, Settings } from "./settings.ts";

/** An address to listen on or to connect to. */
export interface HostPort {
  /** A host name or an IP address, without brackets. */
  readonly host: string;
  readonly port: number;
}

/** The protocol between members. */
export type TransportName = "tcp" | "http";

/** Flags whose values are files with certificates, tokens or secrets. */
const CREDENTIAL_FILES = [
  "token-file",
  "admin-token-file",
  "http-tls-cert",
  "http-tls-key",
  "ca",
  "secret-file",
  "tls-cert",
  "tls-key",
  "tls-ca",
] as const;

/** One of the flags in {@linkcode CREDENTIAL_FILES}. */
export type CredentialFile = typeof CREDENTIAL_FILES[number];

/** The paths of the files that are set. */
export type CredentialFiles = Readonly<
  { [flag in CredentialFile]?: string }
>;

/** Settings that `serve` and the launcher share. */
export interface SharedConfig {
  readonly transport: TransportName;
  /** How long a request waits for a leader and a quorum, in milliseconds. */
  readonly timeoutMs: number;
  /** Shortest time without a leader before an election, in milliseconds. */
  readonly electionMs: number;
  readonly deployment: string;
  /** Enables lease reads on the leader. */
  readonly leaseReads: boolean;
  /** Number of entries between snapshots. */
  readonly snapshotEntries: number;
  /** Number of entries below a snapshot that the log keeps for slow followers. */
  readonly snapshotTrailing: number;
  /** Number of changes that the store keeps for watches and reads of the past. */
  readonly history: number;
  /** Maximum size of the old values in these changes, in bytes. */
  readonly historyBytes: number;
  /** Size at which a store refuses new data, in bytes. */
  readonly maxStoreBytes: number;
  /** Size at which a log segment is full, in bytes. */
  readonly segmentBytes: number;
  readonly log: LogSettings;
  /** Files with certificates, tokens and secrets. */
  readonly files: CredentialFiles;
}

/** Settings of one member. */
export interface ServeConfig extends SharedConfig {
  /** `null` if the data directory or the cluster determines the id. */
  readonly id: number | null;
  /** The members that `--members` lists, ascending by id. */
  readonly members: readonly MemberAddress[];
  /** Address for clients. Port 0 selects a free port. */
  readonly http: HostPort;
  /** Address for clients of etcd, or `null`. Port 0 selects a free port. */
  readonly etcd: HostPort | null;
  /**
   * Address that clients of etcd learn. `null` means the host for HTTP clients
   * and the port of `etcd`.
   */
  readonly etcdAdvertise: string | null;
  /**
   * Address of this member in redirects. `null` means the address in `http`.
   */
  readonly advertise: string | null;
  /**
   * Additional host names of this server, see `KvAppOptions`. The hosts of
   * `http` and `advertise` are always allowed.
   */
  readonly hostNames: readonly string[];
  /**
   * This member's Raft address from `--raft` or `--members`. `null` if neither
   * sets it.
   */
  readonly raft: string | null;
  /** Address to listen on for other members. `null` means the Raft address. */
  readonly raftListen: string | null;
  /**
   * True if members on other hosts may connect without TLS and without a
   * secret.
   */
  readonly insecure: boolean;
  /** True if the given addresses replace the addresses on disk. */
  readonly moved: boolean;
  /** The group option `recheck`, by the number of the group. */
  readonly recheck: Readonly<Record<number, number>> | undefined;
  readonly data: string;
  /** True if this member joins a running group. */
  readonly join: boolean;
  /**
   * HTTP addresses of members, separated by commas. If this host has no data
   * yet, it asks these members to add it to the cluster. `null` if `id` is set.
   */
  readonly joinAt: string | null;
  /** `null` if the autopilot is off. */
  readonly autopilot:
    | Pick<AutopilotOptions, "dryRun" | "goneMs" | "keep" | "voters">
    | null;
  /** How long a stopping member keeps serving requests, in milliseconds. */
  readonly drainMs: number;
  readonly exitWithStdin: boolean;
}

/** Settings of the launcher. */
export interface ClusterConfig extends SharedConfig {
  readonly data: string;
  readonly httpPort: number;
  readonly etcdPort: number;
  readonly raftPort: number;
}

/** Number of members that the launcher starts. */
export const CLUSTER_SIZE = 3;

const LEAST_TIMEOUT_MS = 100;
const MOST_TIMEOUT_MS = 600_000;
const MAX_MEMBERS = 99;
const LEAST_SEGMENT_BYTES = 4 << 10;
const MOST_SEGMENT_BYTES = 1 << 30;

/** The scheme that an address of an HTTP server may begin with. */
export const SCHEME: RegExp = /^https?:\/\//;

const HOST_PORT = /^(?:\[([0-9A-Fa-f:.]+)\]|([^\s:\[\]/?#@]+)):(\d{1,5})$/;
const WANTED_HOST_PORT = "expected HOST:PORT";
/** Describes the values that {@linkcode peerSchema} accepts. */
export const WANTED_REACHABLE =
  "expected a HOST:PORT that others can reach, not 0.0.0.0 or [::]";
const WANTED_ID = "expected a whole number of at least 1";
const WANTED_TIME =
  "expected a time from 100ms to 10m, such as 5s or 500ms (a plain number is in milliseconds)";
const WANTED_DRAIN = "expected a time from 0 to 10m, such as 10s or 500ms";
const WANTED_RECHECK =
  "expected GROUP=INDEX,GROUP=INDEX,… with each group once, or an INDEX of group 1";
const WANTED_MEMBERS =
  "expected ID=HOST:PORT,ID=HOST:PORT,… with addresses that others can reach, not 0.0.0.0 or [::]";
/** Wildcard hosts for listening on every address, as `URL` formats them. */
const WILDCARDS: ReadonlySet<string> = new Set([
  "0.0.0.0",
  "[::]",
  "[::ffff:0:0]",
]);

const digits = z.string().regex(/^\d{1,15}$/).transform(Number);
const wholeNumber = z.union([z.int(), digits]);
const positiveSchema = wholeNumber.pipe(z.int().min(1));
const trailingSchema = wholeNumber.pipe(z.int().min(0));
const segmentSchema = wholeNumber.pipe(
  z.int().min(LEAST_SEGMENT_BYTES).max(MOST_SEGMENT_BYTES),
);
const idSchema = wholeNumber.pipe(z.int().min(1));
const memberIdSchema = digits.pipe(z.int().min(1));
const portSchema = wholeNumber.pipe(z.int().min(1).max(65_535));
/** Accepts the names of deployments. */
export const nameSchema: z.ZodType<string, string> = z.string().regex(
  /^[\x21-\x7e]{1,200}$/,
);
const pathSchema = z.string().min(1).max(4096);
const transportSchema = z.enum(["tcp", "http"]);
const logFormatSchema = z.enum(["text", "json"]);
const logLevelSchema = z.enum(LOG_LEVELS);

const hostPortSchema = z.string().transform((text, context) => {
  const parsed = parseHostPort(text);
  if (parsed !== undefined) return parsed;
  context.issues.push({ code: "custom", message: "shape", input: text });
  return z.NEVER;
});

const listenSchema = hostPortSchema.refine(({ port }) => port > 0);

/**
 * An address that other members can reach. It is normalized, because members
 * compare addresses as text.
 */
export const peerSchema: z.ZodType<string, string> = listenSchema
  .refine((address) =>
    URL.canParse(`http://${formatHostPort(address)}`) && !isWildcard(address)
  )
  .transform(formatHostPort);

/** HTTP addresses of members, separated by commas. */
const endpointsSchema = z.string().refine((text) =>
  text.split(",").every((one) =>
    peerSchema.safeParse(one.replace(SCHEME, "")).success
  )
);

/** Host names as in the `Host` header, but without a port. */
const hostNamesSchema = z.string().max(4096).transform((text) =>
  text.split(",")
).pipe(z.array(z.string().regex(/^[\w.-]+$/)));

/** `GROUP=INDEX`, separated by commas. An index alone is for the first group. */
const recheckSchema = z.union([z.int(), z.string()])
  .transform((list): unknown =>
    `${list}`.split(",").map((item) =>
      item.includes("=") ? item.split("=") : [1, item]
    )
  )
  .pipe(z.array(z.tuple([idSchema, positiveSchema])))
  .refine((pairs) => new Map(pairs).size === pairs.length)
  .transform((pairs) => Object.fromEntries(pairs));

const anyTimeSchema = z.union([
  z.number(),
  z.string().regex(/^\d{1,9}(ms|s|m)?$/).transform(parseTime),
]);
const durationSchema = anyTimeSchema.pipe(
  z.int().min(0).max(MOST_TIMEOUT_MS),
);
const timeSchema = durationSchema.pipe(z.int().min(LEAST_TIMEOUT_MS));

/** The members in `--members`, ascending by id. */
const membersSchema: z.ZodType<MemberAddress[]> = z.union([
  z.record(z.string(), z.string()).transform((record) =>
    Object.entries(record)
  ),
  z.string().transform((text) =>
    text.split(",").map((item): [string, string] => {
      const equals = item.indexOf("=");
      return [item.slice(0, Math.max(equals, 0)), item.slice(equals + 1)];
    })
  ),
]).pipe(
  z.array(z.tuple([memberIdSchema, peerSchema])).min(1).max(MAX_MEMBERS)
    .transform((pairs) =>
      pairs.map(([id, address]): MemberAddress => ({ id, address }))
        .sort((a, b) => a.id - b.id)
    ),
);

/** Parses `host:port` or `[v6]:port`. Returns `undefined` for other text. */
export function parseHostPort(text: string): HostPort | undefined {
  const match = HOST_PORT.exec(text);
  if (match === null) return undefined;
  const port = Number(match[3]);
  if (port > 65_535) return undefined;
  return { host: match[1] ?? match[2] ?? "", port };
}

/** The inverse of {@linkcode parseHostPort}. */
export function formatHostPort({ host, port }: HostPort): string {
  return host.includes(":") ? `[${host}]:${port}` : `${host}:${port}`;
}

/**
 * Returns true for a wildcard address, which works only for listening.
 * Recognizes different spellings, such as `0:80` and `[::0]:80`.
 */
function isWildcard(address: HostPort): boolean {
  const url = `http://${formatHostPort(address)}`;
  return URL.canParse(url) && WILDCARDS.has(new URL(url).hostname);
}

/**
 * Reads the settings of one member.
 *
 * @throws {ExitError} Code 2, with the setting and its source in the message.
 */
export function readServeConfig(sources: ConfigSources): ServeConfig {
  const settings = new Settings(SERVE_FLAGS, sources);
  const joinAt = settings.read(
    "join-at",
    endpointsSchema,
    "expected HOST:PORT or HOST:PORT,HOST:PORT,…, each with https:// if the server uses TLS",
  ) ?? null;
  if (joinAt !== null) checkJoining(settings);
  const id = joinAt === null
    ? settings.required("id", idSchema, WANTED_ID)
    : null;
  const members = settings.read("members", membersSchema, WANTED_MEMBERS) ??
    [];
  checkMembers(members);
  const listed = members.find((member) => member.id === id)?.address;
  const raft = settings.read("raft", peerSchema, WANTED_REACHABLE) ?? listed;
  if (listed !== undefined && raft !== listed) {
    throw usage(
      `Cannot use --raft: it is "${raft}", but --members has member ${id} at "${listed}"; use --raft-listen to listen on another address`,
    );
  }
  const data = settings.read("data", pathSchema, "expected a directory") ??
    join("data", `member-${id}`);
  if (raft === undefined && !existsSync(data)) {
    throw lacksAddress({ id, members });
  }
  const http = settings.read("http", hostPortSchema, WANTED_HOST_PORT) ??
    { host: "127.0.0.1", port: 8000 + (id ?? 0) };
  const advertise = settings.read("advertise", peerSchema, WANTED_REACHABLE) ??
    null;
  if (advertise === null && isWildcard(http)) {
    throw usage(
      `Cannot use --http ${
        formatHostPort(http)
      } without --advertise: redirects need an address of this member, ${WANTED_REACHABLE}`,
    );
  }
  const listen = settings.read("raft-listen", listenSchema, WANTED_HOST_PORT);
  return {
    ...readShared(settings),
    id,
    members,
    raft: raft ?? null,
    raftListen: listen === undefined ? null : formatHostPort(listen),
    insecure: settings.isOn("insecure"),
    moved: settings.isOn("moved"),
    recheck: settings.read("recheck", recheckSchema, WANTED_RECHECK),
    http,
    etcd: settings.read("etcd", hostPortSchema, WANTED_HOST_PORT) ?? null,
    etcdAdvertise:
      settings.read("etcd-advertise", peerSchema, WANTED_REACHABLE) ?? null,
    advertise,
    hostNames:
      settings.read("host-names", hostNamesSchema, "expected NAME,NAME") ?? [],
    data,
    join: settings.isOn("join"),
    joinAt,
    autopilot: readAutopilot(settings),
    drainMs: settings.read("drain", durationSchema, WANTED_DRAIN) ?? 1_000,
    exitWithStdin: settings.isOn("exit-with-stdin"),
  };
}

/**
 * Reads the settings of the launcher.
 *
 * @throws {ExitError} Code 2, with the setting and its source in the message.
 */
export function readClusterConfig(sources: ConfigSources): ClusterConfig {
  const settings = new Settings(CLUSTER_FLAGS, sources);
  const highest = 65_535 - CLUSTER_SIZE + 1;
  const base = portSchema.pipe(z.int().max(highest));
  const wanted = `expected a port from 1 to ${highest}`;
  const httpPort = settings.read("http-port", base, wanted) ?? 8001;
  const config: ClusterConfig = {
    ...readShared(settings),
    data: settings.read("data", pathSchema, "expected a directory") ?? "data",
    httpPort,
    etcdPort: settings.read("etcd-port", base, wanted) ??
      Math.min(httpPort + 100, highest),
    raftPort: settings.read("raft-port", base, wanted) ?? 9001,
  };
  const ports = [
    ["--http-port", config.httpPort],
    ["--raft-port", config.raftPort],
    ["--etcd-port", config.etcdPort],
  ] as const;
  for (const [at, [flag, port]] of ports.entries()) {
    for (const [other, otherPort] of ports.slice(at + 1)) {
      if (Math.abs(port - otherPort) >= CLUSTER_SIZE) continue;
      throw usage(
        `Cannot use ${flag} ${port} with ${other} ${otherPort}: their ranges of ${CLUSTER_SIZE} ports overlap`,
      );
    }
  }
  return config;
}

function readAutopilot(settings: Settings): ServeConfig["autopilot"] {
  const voters = settings.read(
    "autopilot",
    wholeNumber.pipe(z.int().min(3)),
    "expected a whole number of at least 3",
  );
  const goneMs = settings.read(
    "autopilot-after",
    anyTimeSchema.pipe(z.int().min(10_000)),
    "expected a time of at least 10s, such as 10m",
  );
  const keep = settings.read(
    "autopilot-keep",
    z.union([z.int(), z.string()])
      .transform((ids): unknown => `${ids}`.split(",")).pipe(z.array(idSchema)),
    "expected ids of members, separated by commas",
  );
  const dryRun = settings.isOn("autopilot-dry-run");
  if (voters !== undefined) return { voters, goneMs, keep, dryRun };
  if (goneMs === undefined && keep === undefined && !dryRun) return null;
  const other = keep === undefined ? "autopilot-after" : "autopilot-keep";
  const given = dryRun ? "autopilot-dry-run" : other;
  throw usage(`Cannot use --${given} without --autopilot`);
}

function readShared(settings: Settings): SharedConfig {
  const electionMs = settings.read(
    "election-timeout",
    durationSchema.pipe(z.int().min(100).max(5_000)),
    "expected a time from 100ms to 5s",
  ) ?? 500;
  return {
    transport: settings.read(
      "transport",
      transportSchema,
      "expected tcp or http",
    ) ?? "tcp",
    timeoutMs: settings.read("timeout", timeSchema, WANTED_TIME) ??
      Math.max(5_000, 3 * electionMs),
    electionMs,
    deployment: settings.read(
      "deployment",
      nameSchema,
      "expected 1 to 200 visible ASCII characters",
    ) ?? "kv",
    leaseReads: settings.isOn("lease-reads"),
    snapshotEntries: settings.read(
      "snapshot-entries",
      positiveSchema,
      WANTED_ID,
    ) ?? 100_000,
    snapshotTrailing: settings.read(
      "snapshot-trailing",
      trailingSchema,
      "expected a whole number of at least 0",
    ) ?? 10_000,
    log: {
      format: settings.read(
        "log-format",
        logFormatSchema,
        "expected text or json",
      ) ?? "text",
      level: settings.read(
        "log-level",
        logLevelSchema,
        `expected one of ${LOG_LEVELS.join(", ")}`,
      ) ?? "info",
    },
    files: readFiles(settings),
    history: settings.read("history", positiveSchema, WANTED_ID) ?? 10_000,
    historyBytes: settings.read("history-bytes", positiveSchema, WANTED_ID) ??
      256 * 2 ** 20,
    maxStoreBytes:
      settings.read("max-store-bytes", positiveSchema, WANTED_ID) ??
        2 * 2 ** 30,
    segmentBytes: settings.read(
      "segment-bytes",
      segmentSchema,
      `expected a whole number from ${LEAST_SEGMENT_BYTES} to ${MOST_SEGMENT_BYTES}`,
    ) ?? 64 << 20,
  };
}

/** Reads the paths of the credentials. Checks that no part is missing. */
function readFiles(settings: Settings): CredentialFiles {
  const files: { [flag in CredentialFile]?: string } = {};
  for (const name of CREDENTIAL_FILES) {
    const wanted = "expected the path of a file";
    const path = settings.read(name, pathSchema, wanted);
    if (path !== undefined) files[name] = path;
  }
  for (
    const parts of [
      ["http-tls-cert", "http-tls-key"],
      ["tls-cert", "tls-key", "tls-ca"],
    ] as const
  ) {
    const given = parts.find((name) => files[name] !== undefined);
    const missing = parts.find((name) => files[name] === undefined);
    if (given === undefined || missing === undefined) continue;
    throw usage(`Cannot use --${given} without --${missing}`);
  }
  return files;
}

/**
 * Checks the flags that `--join-at` excludes or requires. Without `--join-at`,
 * the server can derive missing values from `--id` and `--members`.
 */
function checkJoining(settings: Settings): void {
  for (const name of ["id", "members"]) {
    if (!settings.has(name)) continue;
    throw usage(
      `Cannot use --join-at with --${name}: the cluster chooses the id and knows its members`,
    );
  }
  for (const name of ["raft", "http", "data"]) {
    if (settings.has(name)) continue;
    throw usage(`Cannot use --join-at without --${name}`);
  }
}

function checkMembers(members: readonly MemberAddress[]): void {
  for (const [i, member] of members.entries()) {
    if (members[i + 1]?.id === member.id) {
      throw usage(`Cannot use --members: id ${member.id} appears twice`);
    }
    const twin = members.find((other) =>
      other !== member && other.address === member.address
    );
    if (twin !== undefined) {
      throw usage(
        `Cannot use --members: members ${member.id} and ${twin.id} share the address "${member.address}"`,
      );
    }
  }
}

/**
 * Creates the error for a member without an address. A member can start without
 * one only if its data contains the address.
 */
export function lacksAddress(
  { id, members }: Pick<ServeConfig, "id" | "members">,
  data: "empty" | "withoutAddress" = "empty",
): ExitError {
  if (members.length > 0) {
    return usage(
      `Cannot use --members: the list does not contain this member (--id ${id})`,
    );
  }
  return usage(
    data === "empty"
      ? `Cannot start: --members (or ${
        variableOf("members")
      }) is missing, and this member has no data yet`
      : `Cannot start: the data does not contain the current address of member ${id}; use --members ${id}=HOST:PORT`,
  );
}
