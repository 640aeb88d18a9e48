/**
 * Reads and checks the settings. The order of precedence is: flags, environment
 * variables, configuration file, defaults.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { AutopilotOptions, DnsMembers, MemberAddress } from "@balsa/raft";
import {
  type ExitError,
  parseTime,
  usage,
  variableOf,
} from "@balsa/raft/internal/cli";
import * as z from "zod";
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
  /**
   * With `id`, the members and their ids. Without it, the addresses of the
   * members, or their DNS name.
   */
  readonly members: readonly (string | MemberAddress)[] | DnsMembers;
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
  /** True if this member never bootstraps a cluster. */
  readonly join: boolean;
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
const WANTED_REACHABLE =
  "expected a HOST:PORT that others can reach, not 0.0.0.0 or [::]";
const WANTED_ID = "expected a whole number of at least 1";
const WANTED_TIME =
  "expected a time from 100ms to 10m, such as 5s or 500ms (a plain number is in milliseconds)";
const WANTED_DRAIN = "expected a time from 0 to 10m, such as 10s or 500ms";
const WANTED_RECHECK =
  "expected GROUP=INDEX,GROUP=INDEX,… with each group once, or an INDEX of group 1";
const WANTED_ADDRESSES =
  "expected HOST:PORT,HOST:PORT,… with addresses that others can reach, not 0.0.0.0 or [::]; a list with ids needs --id";
const WANTED_MEMBERS =
  "expected ID=HOST:PORT,ID=HOST:PORT,… with addresses that others can reach, not 0.0.0.0 or [::]; for a list without ids, leave out --id";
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
const nameSchema = z.string().regex(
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
const peerSchema = listenSchema
  .refine((address) =>
    URL.canParse(`http://${formatHostPort(address)}`) && !isWildcard(address)
  )
  .transform(formatHostPort);

/** `--members` without ids. */
const addressesSchema = z.union([
  z.array(z.string()),
  z.string().transform((text) => text.split(",")),
]).pipe(
  z.array(z.string().regex(/^[^=]*$/).pipe(peerSchema)).min(1).max(MAX_MEMBERS),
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

/** `--members` with ids, ascending by id. */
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
  const id = settings.read("id", idSchema, WANTED_ID) ?? null;
  const { members, raft } = id === null
    ? readAddresses(settings)
    : readMembers(settings, id);
  const data = settings.read("data", pathSchema, "expected a directory") ??
    join("data", id === null ? "member" : `member-${id}`);
  const isComplete = raft !== undefined && (id !== null || hasMembers(members));
  if (!isComplete && !existsSync(data)) {
    throw lacksAddress({ id, members });
  }
  const http = settings.read("http", hostPortSchema, WANTED_HOST_PORT) ??
    { host: "127.0.0.1", port: 8000 + (id ?? 1) };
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

/** The settings that tell where this member and the others are. */
interface Places extends Pick<ServeConfig, "members"> {
  readonly raft: string | undefined;
}

/** Reads the places of a member without `--id`. */
function readAddresses(settings: Settings): Places {
  const raft = settings.read("raft", peerSchema, WANTED_REACHABLE);
  const list = settings.read("members", addressesSchema, WANTED_ADDRESSES) ??
    [];
  const twin = list.find((address, at) => list.indexOf(address) < at);
  if (twin !== undefined) {
    throw usage(`Cannot use --members: "${twin}" appears twice`);
  }
  const expect = settings.read(
    "expect",
    positiveSchema.pipe(z.int().max(MAX_MEMBERS)),
    `expected a whole number from 1 to ${MAX_MEMBERS}`,
  );
  if (expect === undefined) return { members: list, raft };
  const [dns] = list;
  if (dns !== undefined && list.length === 1) {
    return { members: { dns, expect }, raft };
  }
  throw usage(
    `Cannot use --expect: --members has ${list.length} addresses, expected one DNS name with a port`,
  );
}

/** Reads the places of a member with `--id`. */
function readMembers(settings: Settings, id: number): Places {
  if (settings.has("expect")) {
    throw usage("Cannot use --expect with --id: the cluster chooses the ids");
  }
  const members = settings.read("members", membersSchema, WANTED_MEMBERS) ?? [];
  checkMembers(members);
  const listed = members.find((member) => member.id === id)?.address;
  const raft = settings.read("raft", peerSchema, WANTED_REACHABLE) ?? listed;
  if (listed === undefined || raft === listed) return { members, raft };
  throw usage(
    `Cannot use --raft: it is "${raft}", but --members has member ${id} at "${listed}"; use --raft-listen to listen on another address`,
  );
}

function hasMembers(members: ServeConfig["members"]): boolean {
  return "dns" in members || members.length > 0;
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
  const isListed = hasMembers(members);
  if (isListed && id !== null) {
    return usage(
      `Cannot use --members: the list does not contain this member (--id ${id})`,
    );
  }
  const name = isListed ? "raft" : "members";
  return usage(
    data === "empty"
      ? `Cannot start: --${name} (or ${
        variableOf(name)
      }) is missing, and this member has no data yet`
      : "Cannot start: the data does not contain the current address of this member; use --raft HOST:PORT",
  );
}
