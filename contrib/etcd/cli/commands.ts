/**
 * The program `kv`: the commands of `balsa`, and those for servers and keys.
 *
 * The server is imported lazily, because loading it takes longer than running a
 * client command.
 *
 * @module
 */
import process from "node:process";
import {
  adminSections,
  ENDPOINT,
  type FlagSpec,
  GROUP,
  JSON_FORM,
  type Program,
  TLS_FILES,
  TOKEN_FILE,
  WAIT,
} from "../internal/cli.ts";
import {
  type ClusterConfig,
  readClusterConfig,
  readServeConfig,
} from "../config/config.ts";
import { CLUSTER, SERVE } from "../config/settings.ts";
import { type Settings, toFlags, unknownVariables } from "../config/sources.ts";
import manifest from "../deno.json" with { type: "json" };
import { runCluster } from "../server/launcher.ts";
import { processIo } from "../util/process_io.ts";
import { withClient } from "./connection.ts";
import { deleteKey, getKey, listKeys, putKey, runTxn } from "./key_commands.ts";
import {
  grantLease,
  listLeases,
  listLocks,
  renewLease,
  revokeLease,
  unlock,
} from "./lease_commands.ts";
import { runLocked } from "./lock_command.ts";
import { createReportingClient, watchKeys } from "./watch_command.ts";

const DEFAULT_ENDPOINT = "127.0.0.1:8001";

/** Flags of all commands that send requests. */
const CONNECTION: readonly FlagSpec[] = [
  {
    ...ENDPOINT,
    help:
      `HTTP addresses of members, tried in this order; https://HOST:PORT for TLS (BALSA_ENDPOINT, or ${DEFAULT_ENDPOINT})`,
  },
  TOKEN_FILE,
  {
    name: "admin-token-file",
    value: "FILE",
    help:
      "file with the administrator's token, if the servers have one; replaces --token-file (BALSA_ADMIN_TOKEN_FILE)",
  },
  ...TLS_FILES,
];
/** Flags of commands that use one group and print JSON on request. */
const USUAL: readonly FlagSpec[] = [GROUP, JSON_FORM, ...CONNECTION];

const CONSISTENCY: FlagSpec = {
  name: "consistency",
  value: "linearizable|lease|stale",
  help: "how recent the data must be (linearizable)",
};
const REVISION: FlagSpec = {
  name: "revision",
  value: "REVISION",
  help: "read the data as it was at this revision",
};
const IDEMPOTENCY_KEY: FlagSpec = {
  name: "idempotency-key",
  value: "CLIENT/SEQUENCE",
  help: "apply the write only once, even if you retry the command",
};
const IF_REVISION: FlagSpec = {
  name: "if-revision",
  value: "REVISION",
  help: "write only if the key has this revision; 0: if it does not exist",
};
const ESCAPED: FlagSpec = {
  name: "escaped",
  help:
    "keys and values have escapes such as \\t and \\xff, as kv list prints them",
};
const TTL: FlagSpec = {
  name: "ttl",
  value: "TIME",
  help: "how long the lease or lock lasts without a renewal (10s)",
};

const ESCAPES =
  `In a pipe, tabs separate the columns. Backslashes and control characters are
escaped as in JSON. In keys and values that are not UTF-8, \\xff stands for a byte.`;

const SOURCES =
  `Each flag can also come from the environment (--http-port is BALSA_HTTP_PORT) or
from the --config file. Flags take precedence over the environment, and the
environment over the file. Defaults are in parentheses.

Exit codes: 0 stopped by a signal; 1 failed while running; 2 wrong flags or
settings; 3 data directory in use, damaged, or from another member or an
unsupported version, or member was removed or its state was wrong; 4 cannot
listen on an address; 130 and 143 stopped at once by a second SIGINT or SIGTERM.`;

/** A misspelled variable would silently leave a port without protection. */
function warnOfVariables(
  { shape }: Settings,
  config: Pick<ClusterConfig, "log-format" | "log-level">,
): void {
  const { log } = processIo;
  log.settings = { format: config["log-format"], level: config["log-level"] };
  const names = [...Object.keys(shape), ...CONNECTION.map(({ name }) => name)];
  for (const variable of unknownVariables(names, process.env)) {
    log.warn(`the server ignores ${variable}, which is none of its settings`);
  }
}

const SECTIONS: Program["sections"] = {
  "Servers": {
    cluster: {
      takes: "",
      help: "run three members on this host (the default)",
      flags: toFlags(CLUSTER),
      examples: ["", "--data /tmp/kv --http-port 7001"],
      notes: SOURCES,
      isServer: true,
      run: ({ flags }) => {
        const config = readClusterConfig({ flags, env: process.env });
        warnOfVariables(CLUSTER, config);
        return runCluster(config, processIo);
      },
    },
    serve: {
      takes: "",
      help: "run one member",
      flags: toFlags(SERVE),
      examples: [
        "--raft 10.0.0.1:9001 --members 10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001 --http 10.0.0.1:8001 --secret-file secret",
        "--raft kv-1.kv:9001 --members kv:9001 --expect 3 --http kv-1.kv:8001 --secret-file secret",
        "--id 1 --members 1=127.0.0.1:9001",
      ],
      notes: SOURCES,
      isServer: true,
      run: async ({ flags }) => {
        const config = readServeConfig({ flags, env: process.env });
        warnOfVariables(SERVE, config);
        const { serve } = await import("../server/serve.ts");
        return await serve(config, processIo);
      },
    },
  },
  "Keys": {
    get: {
      takes: "KEY",
      help: "write the value of a key to standard output",
      flags: [CONSISTENCY, REVISION, ESCAPED, ...USUAL],
      examples: ["greeting", "greeting --revision 17", "photo > photo.jpg"],
      run: withClient(getKey),
    },
    put: {
      takes: "KEY VALUE",
      help: "set a key; pass '-' to read VALUE from stdin",
      flags: [
        {
          name: "lease",
          value: "LEASE",
          help: "delete the key when this lease ends",
        },
        IF_REVISION,
        IDEMPOTENCY_KEY,
        ESCAPED,
        ...USUAL,
      ],
      examples: [
        "greeting hello",
        "photo - < photo.jpg",
        "owner me --if-revision 0",
      ],
      run: withClient(putKey),
    },
    delete: {
      takes: "[KEY]",
      help: "delete a key, or all keys with a prefix",
      flags: [
        {
          name: "prefix",
          value: "PREFIX",
          help: "delete all keys that begin with this text",
        },
        IF_REVISION,
        IDEMPOTENCY_KEY,
        ESCAPED,
        ...USUAL,
      ],
      examples: ["greeting", "greeting --if-revision 17", "--prefix cache/"],
      notes:
        "With --prefix, keys that are written meanwhile may remain. If the command fails,\nit may have deleted some of the keys. Then run it again.",
      run: withClient(deleteKey),
    },
    list: {
      takes: "[PREFIX]",
      help: "print the revision, key and value of each key",
      flags: [
        {
          name: "limit",
          value: "N",
          help: "maximum number of keys to print (all)",
        },
        { name: "after", value: "KEY", help: "begin after this key" },
        CONSISTENCY,
        REVISION,
        ESCAPED,
        ...USUAL,
      ],
      examples: ["", "config/ --limit 10", "config/ --after config/color"],
      notes:
        `The list shows all keys at the same revision. If the store changes so much that
the servers no longer keep this revision (--history), the command fails. Then
continue with --escaped, --after and the last key.

${ESCAPES}`,
      run: withClient(listKeys),
    },
    txn: {
      takes: "FILE",
      help: "run the transaction in a JSON file",
      flags: [IDEMPOTENCY_KEY, ...USUAL],
      examples: ["transfer.json", `- <<< '{"then":[{"get":"greeting"}]}'`],
      run: withClient(runTxn),
    },
    watch: {
      takes: "[PREFIX]",
      help: "print changes to keys as they happen",
      flags: [
        { name: "key", value: "KEY", help: "watch only this key" },
        { name: "lock", value: "NAME", help: "watch who holds this lock" },
        {
          name: "from",
          value: "REVISION",
          help: "begin after this revision (the newest one)",
        },
        ESCAPED,
        ...USUAL,
      ],
      examples: ["config/", "--lock report", "--from 17"],
      notes:
        `Each line has the revision, put or delete, the key and the value.\n${ESCAPES}`,
      run: withClient(watchKeys, createReportingClient),
    },
  },
  "Leases and locks": {
    "lease grant": {
      takes: "[TIME]",
      help: "create a lease that limits the lifetime of keys",
      flags: [TTL, ...USUAL],
      examples: ["30s"],
      run: withClient(grantLease),
    },
    "lease keepalive": {
      takes: "LEASE",
      help: "renew a lease for its full duration",
      flags: USUAL,
      examples: ["7"],
      run: withClient(renewLease),
    },
    "lease revoke": {
      takes: "LEASE",
      help: "end a lease and delete its keys",
      flags: USUAL,
      examples: ["7"],
      run: withClient(revokeLease),
    },
    "lease list": {
      takes: "[LEASE]",
      help: "print all leases, or the details of one lease",
      flags: [CONSISTENCY, ...USUAL],
      examples: ["", "7"],
      run: withClient(listLeases),
    },
    lock: {
      takes: "NAME -- COMMAND…",
      help: "run a command while holding a lock",
      flags: [TTL, WAIT, GROUP, ...CONNECTION],
      examples: [
        "report -- ./report.sh --all",
        "report --wait 10s -- ./report.sh",
      ],
      notes:
        "The command gets the token of the lock in BALSA_LOCK_TOKEN. The exit code is\nthat of the command, or 1 if it did not get the lock.",
      run: withClient(runLocked),
    },
    locks: {
      takes: "[NAME]",
      help: "print who holds the locks",
      flags: [CONSISTENCY, ...USUAL],
      examples: ["", "report"],
      notes:
        "To elect a leader, let your processes take the same lock. The holder leads.",
      run: withClient(listLocks),
    },
    unlock: {
      takes: "NAME TOKEN",
      help: "release a lock whose holder is gone",
      flags: USUAL,
      examples: ["report 21"],
      notes: "kv locks prints the token.",
      run: withClient(unlock),
    },
  },
};

/** The program `kv`. */
export const KV: Program = {
  name: "kv",
  version: manifest.version,
  about: "A replicated key-value store, and the client for it.",
  sections: { ...SECTIONS, ...adminSections(CONNECTION) },
  defaultCommand: "cluster",
  defaultEndpoint: DEFAULT_ENDPOINT,
  advice: {
    unauthorized:
      "use --token-file or --admin-token-file for a token, or --cert for a certificate",
    forbidden: "use --admin-token-file",
    noSuchLease: "kv lease list lists the leases",
    compacted: "servers with a higher --history keep more changes",
    lockLost: "kv locks lists the locks and their tokens",
  },
};
