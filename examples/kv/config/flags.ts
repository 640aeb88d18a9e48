/**
 * Defines the flags of each command and parses the arguments. `config.ts`
 * checks the values.
 *
 * @module
 */
import { parseArgs, type ParseArgsConfig } from "node:util";
import { EXIT, ExitError } from "../util/exit.ts";

/**
 * A setting that comes from a flag, an environment variable or the
 * configuration file.
 */
export interface FlagSpec {
  /**
   * Name after `--`. It is also the key in the configuration file. The
   * environment variable is `BALSA_<NAME>`.
   */
  readonly name: string;
  /** Placeholder of the value in the help. Absent for an on/off flag. */
  readonly value?: string | undefined;
  /** Description in the help. */
  readonly help: string;
  /** True if the flag may appear several times. */
  readonly repeats?: boolean | undefined;
}

/** Prints the response as JSON. */
export const JSON_FORM: FlagSpec = {
  name: "json",
  help: "print JSON, for programs",
};

/** Parsed arguments. The values are not checked yet. */
export interface ParsedFlags {
  /** All arguments as the user has entered them. */
  readonly words: readonly string[];
  /**
   * Values by flag name. An on/off flag has the value `"true"`. A repeated flag
   * has its last value.
   */
  readonly flags: ReadonlyMap<string, string>;
  /** The arguments that are neither flags nor their values, in order. */
  readonly positionals: readonly string[];
  /** True if `--help` or `-h` was given. */
  readonly help: boolean;
}

const ID = [/^[1-9]\d{0,15}$/, "a whole number of at least 1"] as const;
const REVISION = [/^\d{1,15}$/, "a whole number"] as const;

/** The form of the values with these placeholders. Others can be any text. */
const FORMS: Readonly<
  Partial<Record<string, readonly [form: RegExp, expected: string]>>
> = {
  ID,
  N: ID,
  "ID=HOST:PORT": [
    /^[1-9]\d{0,14}=\S+:\d{1,5}$/,
    "an id and an address, such as 4=10.0.0.4:9001",
  ],
  REVISION,
  VERSION: REVISION,
  TIME: [/^\d{1,9}(ms|s|m)?$/, "a time such as 10s or 500ms"],
};

const SHARED: readonly FlagSpec[] = [
  {
    name: "transport",
    value: "tcp|http",
    help: "protocol between members (tcp)",
  },
  {
    name: "timeout",
    value: "TIME",
    help:
      "how long a request waits for a leader and a quorum (5s, or three times --election-timeout)",
  },
  {
    name: "election-timeout",
    value: "TIME",
    help:
      "shortest time without a leader after which a member starts an election (500ms)",
  },
  {
    name: "deployment",
    value: "NAME",
    help: "name of the cluster; members of other clusters are refused (kv)",
  },
  {
    name: "lease-reads",
    help:
      "serve lease reads without a message round; must be equal on all members",
  },
  {
    name: "snapshot-entries",
    value: "N",
    help: "number of entries between snapshots (100000)",
  },
  {
    name: "snapshot-trailing",
    value: "N",
    help: "entries to keep below a snapshot for slow followers (10000)",
  },
  {
    name: "token-file",
    value: "FILE",
    help:
      "file with the token that clients must send; must be equal on all members (none)",
  },
  {
    name: "admin-token-file",
    value: "FILE",
    help:
      "file with the token that operators must send; must be equal on all members (none)",
  },
  {
    name: "http-tls-cert",
    value: "FILE",
    help: "certificate for clients, in PEM; turns on HTTPS (none)",
  },
  {
    name: "http-tls-key",
    value: "FILE",
    help: "private key of --http-tls-cert, in PEM",
  },
  {
    name: "ca",
    value: "FILE",
    help:
      "authorities of the members' --http-tls-cert, in PEM (--tls-ca, or those of the system)",
  },
  {
    name: "secret-file",
    value: "FILE",
    help:
      "file with the secret of the members, at least 32 bytes; must be equal on all members (none)",
  },
  {
    name: "tls-cert",
    value: "FILE",
    help:
      "certificate of this member for other members, in PEM; turns on TLS between members (none)",
  },
  {
    name: "tls-key",
    value: "FILE",
    help: "private key of --tls-cert, in PEM",
  },
  {
    name: "tls-ca",
    value: "FILE",
    help: "authorities of the members' --tls-cert, in PEM",
  },
  {
    name: "history",
    value: "N",
    help:
      "changes to keep for watches and reads of the past; must be equal on all members (10000)",
  },
  {
    name: "history-bytes",
    value: "N",
    help:
      "limit for the size of the old values in --history; above it, a group keeps fewer changes; must be equal on all members (268435456)",
  },
  {
    name: "max-store-bytes",
    value: "N",
    help:
      "memory for keys and values at which a group refuses new data; must be equal on all members (2147483648)",
  },
  {
    name: "log-format",
    value: "text|json",
    help: "form of the log lines on standard error (text)",
  },
  {
    name: "log-level",
    value: "error|warn|info",
    help: "write only log lines of this level or a more important one (info)",
  },
  {
    name: "segment-bytes",
    value: "N",
    help: "size of a log segment (67108864)",
  },
  {
    name: "config",
    value: "FILE",
    help: "JSON file with settings; its keys are flag names",
  },
];

/** Flags of `serve`: one member. */
export const SERVE_FLAGS: readonly FlagSpec[] = [
  { name: "id", value: "N", help: "id of this member, at least 1" },
  {
    name: "members",
    value: "N=HOST:PORT,…",
    help:
      "ids and Raft addresses of the first members, as other members reach them",
  },
  {
    name: "http",
    value: "HOST:PORT",
    help: "address for clients; port 0 selects a free port (127.0.0.1:8000+N)",
  },
  {
    name: "etcd",
    value: "HOST:PORT",
    help: "address for clients of etcd; port 0 selects a free port (none)",
  },
  {
    name: "etcd-advertise",
    value: "HOST:PORT",
    help:
      "address of this member in `etcdctl member list` (host of --advertise, port of --etcd)",
  },
  {
    name: "raft",
    value: "HOST:PORT",
    help: "Raft address of this member (its address in --members)",
  },
  {
    name: "raft-listen",
    value: "HOST:PORT",
    help:
      "address to listen on for members, for example behind NAT (same as --raft)",
  },
  {
    name: "insecure",
    help:
      "let members on other hosts connect without --tls-cert or --secret-file",
  },
  {
    name: "advertise",
    value: "HOST:PORT",
    help:
      "address of this member in redirects; required if --http is 0.0.0.0 or [::] (same as --http)",
  },
  {
    name: "host-names",
    value: "NAME,…",
    help:
      "additional host names of this server, for browsers and for backups without tokens (none)",
  },
  {
    name: "data",
    value: "DIR",
    help: "data directory of this member, created if missing (data/member-N)",
  },
  {
    name: "join",
    help: "wait until an operator adds this member with `kv add`",
  },
  {
    name: "join-at",
    value: "HOST:PORT,…",
    help:
      "join the running cluster with a member at this HTTP address; replaces --id and --members",
  },
  {
    name: "moved",
    help:
      "use the new addresses in --members after this member, or all members, moved",
  },
  {
    name: "recheck",
    value: "GROUP=INDEX,…",
    help:
      "start a member that stopped with `diverged` at this index of this group (INDEX alone: group 1); it serves when a new comparison confirms its state",
  },
  ...SHARED,
  {
    name: "autopilot",
    value: "N",
    help:
      "keep N voters, at least 3: promote a learner for each lost voter, and remove surplus members; use it on all members (off)",
  },
  {
    name: "autopilot-after",
    value: "TIME",
    help:
      "time without contact after which --autopilot replaces a member, at least 10s (10m)",
  },
  {
    name: "autopilot-keep",
    value: "ID,…",
    help: "learners that --autopilot neither promotes nor removes (none)",
  },
  {
    name: "autopilot-dry-run",
    help: "only log what --autopilot would do",
  },
  {
    name: "drain",
    value: "TIME",
    help:
      "how long a stopping member still serves requests while /readyz responds with 503 (1s)",
  },
  {
    name: "exit-with-stdin",
    help: "stop when standard input ends",
  },
];

/** Flags of the launcher: three members on this host. */
export const CLUSTER_FLAGS: readonly FlagSpec[] = [
  {
    name: "data",
    value: "DIR",
    help: "directory that holds the members' data directories (data)",
  },
  {
    name: "http-port",
    value: "PORT",
    help: "HTTP port of member 1; members 2 and 3 use the next ports (8001)",
  },
  {
    name: "etcd-port",
    value: "PORT",
    help:
      "port of member 1 for clients of etcd; members 2 and 3 use the next ports (--http-port plus 100)",
  },
  {
    name: "raft-port",
    value: "PORT",
    help: "Raft port of member 1; members 2 and 3 use the next ports (9001)",
  },
  ...SHARED,
];

/**
 * Returns the name of a flag's environment variable, for example
 * `BALSA_HTTP_PORT` for `http-port`.
 */
export function variableOf(flag: string): string {
  return `BALSA_${flag.toUpperCase().replaceAll("-", "_")}`;
}

/** Returns the options of `parseArgs` for these flags and for `--help`. */
export function optionsOf(
  specs: readonly FlagSpec[],
): NonNullable<ParseArgsConfig["options"]> {
  return Object.fromEntries([
    ["help", { type: "boolean", short: "h" }],
    ...specs.map(({ name, value }) => [
      name,
      { type: value === undefined ? "boolean" : "string" },
    ]),
  ]);
}

/**
 * Splits arguments into flags and positional arguments. Accepts `--name value`
 * and `--name=value`. All arguments after `--` are positional.
 *
 * @throws {ExitError} Code 2, if a flag is unknown, repeated or has no value.
 */
export function parseFlags(
  args: readonly string[],
  specs: readonly FlagSpec[],
): ParsedFlags {
  // Turn off `strict`, so that the errors below can use our own wording.
  const { positionals, tokens } = parseArgs({
    args: [...args],
    options: optionsOf(specs),
    allowPositionals: true,
    strict: false,
    tokens: true,
  });
  const flags = new Map<string, string>();
  let help = false;
  for (const token of tokens) {
    if (token.kind !== "option") continue;
    const { name, rawName, value } = token;
    if (name === "help") {
      help = true;
      continue;
    }
    const spec = specs.find((each) => each.name === name);
    if (spec === undefined) {
      throw usage(`Cannot read the flags: unknown flag ${rawName}`);
    }
    if (flags.has(name) && spec.repeats !== true) {
      throw usage(`Cannot read the flags: ${rawName} appears twice`);
    }
    const isMissing = value === undefined ||
      !token.inlineValue && value.startsWith("--");
    if (spec.value !== undefined && isMissing) {
      throw usage(`Cannot read the flags: ${rawName} needs a value`);
    }
    flags.set(name, value ?? "true");
  }
  return { words: args, flags, positionals, help };
}

/**
 * Checks a value against its placeholder in the help, such as `TIME` or
 * `tcp|http`. An on/off flag has no placeholder. Returns what was expected if
 * the value has another form.
 */
export function expectedForm(
  placeholder: string | undefined,
  value: string,
): string | undefined {
  if (placeholder === undefined) {
    return value === "true" ? undefined : "no value";
  }
  const choices = choicesOf(placeholder);
  if (choices.length > 0) {
    return choices.includes(value) ? undefined : choices.join(", ");
  }
  const [form, expected] = FORMS[placeholder] ?? [/^/];
  return form.test(value) ? undefined : expected;
}

/** Returns the words in a placeholder such as `tcp|http`. */
export function choicesOf(placeholder: string): readonly string[] {
  return /^[a-z]+(\|[a-z]+)+$/.test(placeholder) ? placeholder.split("|") : [];
}

/** Creates an {@linkcode ExitError} for wrong usage. */
export function usage(message: string): ExitError {
  return new ExitError(EXIT.usage, message);
}

/** Formats the flags for the help, one on each line. */
export function describeFlags(specs: readonly FlagSpec[]): string {
  const heads = specs.map((spec) =>
    spec.value === undefined ? `--${spec.name}` : `--${spec.name} ${spec.value}`
  );
  const width = Math.max(...heads.map((head) => head.length));
  return specs
    .map((spec, i) => `  ${(heads[i] ?? "").padEnd(width)}  ${spec.help}`)
    .join("\n");
}
