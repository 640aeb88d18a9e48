/**
 * The table of all commands. The help, the checks of the arguments and the
 * completion in shells come from this table.
 *
 * Most of the program is loaded only by the commands that need it. Otherwise it
 * would take longer to start a client command than to run it.
 *
 * @module
 */
import process from "node:process";
import {
  runBackup,
  runRestore,
  SKIP_REVISIONS,
  TOOLS,
  VERIFY_BACKUP,
} from "./backup_commands.ts";
import type { Call, Command, Commands } from "./client_command.ts";
import {
  changeMembers,
  clearClient,
  createGroup,
  deleteGroup,
  explain,
  listGroups,
  listMembers,
  planRestart,
  showEvents,
  showMetrics,
  showStatus,
  takeSnapshot,
  transferLeadership,
  untilReady,
} from "./cluster_commands.ts";
import { runCluster } from "../server/launcher.ts";
import { completionFor } from "./completion.ts";
import { readClusterConfig, readServeConfig } from "../config/config.ts";
import { EXIT } from "../util/exit.ts";
import {
  CLUSTER_FLAGS,
  type FlagSpec,
  JSON_FORM,
  SERVE_FLAGS,
} from "../config/flags.ts";
import { helpFor } from "./help.ts";
import {
  deleteKey,
  getKey,
  grantLease,
  listKeys,
  listLeases,
  listLocks,
  lock,
  putKey,
  renewLease,
  revokeLease,
  runTxn,
  unlock,
  watchKeys,
} from "./key_commands.ts";

/**
 * Flags of all commands that send requests. They can also come from the
 * environment.
 */
const CONNECTION: readonly FlagSpec[] = [
  {
    name: "endpoint",
    value: "HOST:PORT,…",
    help:
      "HTTP addresses of members, tried in this order; https://HOST:PORT for TLS (BALSA_ENDPOINT, or 127.0.0.1:8001)",
  },
  {
    name: "token-file",
    value: "FILE",
    help:
      "file with the token of clients, if the servers have one (BALSA_TOKEN_FILE)",
  },
  {
    name: "admin-token-file",
    value: "FILE",
    help:
      "file with the administrator's token, if the servers have one; replaces --token-file (BALSA_ADMIN_TOKEN_FILE)",
  },
  {
    name: "ca",
    value: "FILE",
    help:
      "certificates of the authorities to trust for https://, in PEM (BALSA_CA, or those of the system)",
  },
];
const GROUP: FlagSpec = {
  name: "group",
  value: "N",
  help: "number of the group that the command uses (1)",
};
/** Flags of commands that use one group and print JSON on request. */
const USUAL: readonly FlagSpec[] = [JSON_FORM, GROUP, ...CONNECTION];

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
const TTL: FlagSpec = {
  name: "ttl",
  value: "TIME",
  help: "how long the lease or lock lasts without a renewal (10s)",
};
const WAIT: FlagSpec = {
  name: "wait",
  value: "TIME",
  help: "how long to wait (no limit)",
};
/**
 * Flags of the commands that change the members. There is no flag `--group`,
 * because all groups have the members of group 1.
 */
const CHANGE: readonly FlagSpec[] = [
  {
    name: "expect",
    value: "VERSION",
    help: "fail if the list of members has another version",
  },
  JSON_FORM,
  ...CONNECTION,
];

const ESCAPES =
  `In a pipe, tabs separate the columns. Backslashes and control characters are
escaped as in JSON. In values that are not UTF-8, \\xff stands for a byte.`;

/** Flags of `restore`. Those of `serve` have the same meaning here. */
const RESTORE: readonly FlagSpec[] = [
  { name: "id", value: "N", help: "id of this member in the new cluster" },
  {
    name: "members",
    value: "N=HOST:PORT,…",
    help:
      "ids and Raft addresses of all first members of the new cluster, the same for each of them",
  },
  {
    name: "deployment",
    value: "NAME",
    help: "name of the new cluster, not the name of the old one",
  },
  {
    name: "data",
    value: "DIR",
    help: "data directory to create (data/member-N)",
  },
  {
    name: "same-deployment",
    help:
      "allow the name of the old cluster; only if all of its members are destroyed",
  },
  SKIP_REVISIONS,
  JSON_FORM,
];

const SOURCES =
  `Each flag can also come from the environment (--http-port is BALSA_HTTP_PORT) or
from the --config file. Flags take precedence over the environment, and the
environment over the file. Defaults are in parentheses.

Exit codes: 0 stopped by a signal; 1 failed while running; 2 wrong flags or
settings; 3 data directory in use, damaged, or from another member or an
unsupported version, or member was removed or its state was wrong; 4 cannot
listen on an address; 130 and 143 stopped at once by a second SIGINT or SIGTERM.`;

/** All commands by their names, below the titles of the help. */
export const SECTIONS: Readonly<Record<string, Commands>> = {
  "Servers": {
    cluster: {
      takes: "",
      help: "run three members on this host (the default)",
      flags: CLUSTER_FLAGS,
      examples: ["", "--data /tmp/kv --http-port 7001"],
      notes: SOURCES,
      run: ({ flags, io }) =>
        runCluster(readClusterConfig({ flags, env: process.env }), io),
    },
    serve: {
      takes: "",
      help: "run one member",
      flags: SERVE_FLAGS,
      examples: [
        "--id 1 --members 1=127.0.0.1:9001",
        "--join-at 10.0.0.1:8001 --raft 10.0.0.4:9001 --http 10.0.0.4:8001 --data data/new --secret-file secret",
      ],
      notes: SOURCES,
      run: async ({ flags, io }) => {
        const config = readServeConfig({ flags, env: process.env });
        const { serve } = await import("../server/serve.ts");
        return await serve(config, io);
      },
    },
  },
  "Keys": {
    get: {
      takes: "KEY",
      help: "write the value of a key to standard output",
      flags: [CONSISTENCY, REVISION, ...USUAL],
      examples: ["greeting", "greeting --revision 17", "photo > photo.jpg"],
      run: getKey,
    },
    put: {
      takes: "KEY VALUE",
      help: "set a key; the value - reads standard input",
      flags: [
        {
          name: "lease",
          value: "ID",
          help: "delete the key when this lease ends",
        },
        IF_REVISION,
        IDEMPOTENCY_KEY,
        ...USUAL,
      ],
      examples: [
        "greeting hello",
        "photo - < photo.jpg",
        "owner me --if-revision 0",
      ],
      run: putKey,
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
        ...USUAL,
      ],
      examples: ["greeting", "greeting --if-revision 17", "--prefix cache/"],
      notes:
        "With --prefix, keys that are written meanwhile may remain. If the command fails,\nit may have deleted some of the keys. Then run it again.",
      run: deleteKey,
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
        ...USUAL,
      ],
      examples: ["", "config/ --limit 10", "config/ --after config/color"],
      notes:
        `The list shows all keys at the same revision. If the store changes so much that
the servers no longer keep this revision (--history), the command fails. Then
continue with --after and the last key.

${ESCAPES}`,
      run: listKeys,
    },
    txn: {
      takes: "FILE",
      help: "run the transaction in a JSON file",
      flags: [IDEMPOTENCY_KEY, ...USUAL],
      examples: ["transfer.json", `- <<< '{"then":[{"get":"greeting"}]}'`],
      run: runTxn,
    },
    watch: {
      takes: "[PREFIX]",
      help: "print each change of a key when it happens",
      flags: [
        { name: "key", value: "KEY", help: "watch only this key" },
        {
          name: "from",
          value: "REVISION",
          help: "begin after this revision (the newest one)",
        },
        ...USUAL,
      ],
      examples: ["config/", "--key /locks/report", "--from 17"],
      notes:
        `Each line has the revision, put or delete, the key and the value.\n${ESCAPES}`,
      run: watchKeys,
    },
  },
  "Leases and locks": {
    "lease grant": {
      takes: "[TIME]",
      help: "create a lease: its keys disappear when it ends",
      flags: [TTL, ...USUAL],
      examples: ["30s"],
      run: grantLease,
    },
    "lease keepalive": {
      takes: "ID",
      help: "renew a lease for its full duration",
      flags: USUAL,
      examples: ["7"],
      run: renewLease,
    },
    "lease revoke": {
      takes: "ID",
      help: "end a lease and delete its keys",
      flags: USUAL,
      examples: ["7"],
      run: revokeLease,
    },
    "lease list": {
      takes: "[ID]",
      help: "print all leases, or the details of one lease",
      flags: [CONSISTENCY, ...USUAL],
      examples: ["", "7"],
      run: listLeases,
    },
    lock: {
      takes: "NAME -- COMMAND …",
      help: "run a command while holding a lock",
      flags: [TTL, WAIT, GROUP, ...CONNECTION],
      examples: [
        "report -- ./report.sh --all",
        "report --wait 10s -- ./report.sh",
      ],
      notes:
        "The command gets the token of the lock in BALSA_LOCK_TOKEN. The exit code is\nthat of the command, or 1 if it did not get the lock.",
      run: lock,
    },
    locks: {
      takes: "[NAME]",
      help: "print who holds the locks",
      flags: [CONSISTENCY, ...USUAL],
      examples: ["", "report"],
      notes:
        "To elect a leader, let your processes take the same lock. The holder leads.",
      run: listLocks,
    },
    unlock: {
      takes: "NAME TOKEN",
      help: "release a lock whose holder is gone",
      flags: USUAL,
      examples: ["report 21"],
      notes: "kv locks prints the token.",
      run: unlock,
    },
  },
  "State of the cluster": {
    status: {
      takes: "",
      help: "print the state of one member",
      flags: USUAL,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: showStatus,
    },
    explain: {
      takes: "",
      help: "print whether a member can serve, or why not",
      flags: USUAL,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: explain,
    },
    ready: {
      takes: "",
      help: "exit with 0 if a member is ready, else with 1",
      flags: [
        { ...WAIT, help: "how long to wait until a member is ready (0)" },
        JSON_FORM,
        ...CONNECTION,
      ],
      examples: ["", "--wait 30s && ./import.sh"],
      notes:
        "A member is ready when it knows the leader and has caught up in all groups.",
      run: untilReady,
    },
    events: {
      takes: "",
      help: "print the latest events, such as new leaders",
      flags: [JSON_FORM, ...CONNECTION],
      examples: [""],
      run: showEvents,
    },
    metrics: {
      takes: "",
      help: "print the metrics of one member for Prometheus",
      flags: CONNECTION,
      examples: ["", "| grep http_requests"],
      run: showMetrics,
    },
    record: {
      takes: "FILE",
      help: "write the latest inputs of a member, to replay them",
      flags: USUAL,
      examples: ["fault.recording --endpoint 127.0.0.1:8002"],
      run: async (call) => {
        const { runRecord } = await import("./record_command.ts");
        return await runRecord(call);
      },
    },
  },
  "Members and groups": {
    members: {
      takes: "",
      help: "print the members and the version of their list",
      flags: USUAL,
      examples: ["", "--json"],
      run: listMembers,
    },
    add: {
      takes: "ID=HOST:PORT…",
      help: "add members that were started with --join",
      flags: [
        {
          name: "role",
          value: "voter|learner|staging|witness",
          help: "role of the new members (voter)",
        },
        ...CHANGE,
      ],
      examples: ["4=10.0.0.4:9001", "4=10.0.0.4:9001 --role learner"],
      run: changeMembers("add"),
    },
    move: {
      takes: "ID=HOST:PORT…",
      help: "change the Raft addresses of members",
      flags: CHANGE,
      examples: ["4=10.0.0.5:9001"],
      run: changeMembers("update"),
    },
    remove: {
      takes: "ID…",
      help: "remove members permanently",
      flags: CHANGE,
      examples: ["4", "4 5 --expect 12"],
      run: changeMembers("remove"),
    },
    promote: {
      takes: "ID…",
      help: "turn learners into voters",
      flags: CHANGE,
      examples: ["4"],
      run: changeMembers("promote"),
    },
    demote: {
      takes: "ID…",
      help: "turn voters into learners",
      flags: CHANGE,
      examples: ["4"],
      run: changeMembers("demote"),
    },
    transfer: {
      takes: "[ID]",
      help: "transfer the leadership, to ID or any other member",
      flags: USUAL,
      examples: ["", "2"],
      run: transferLeadership,
    },
    "restart-plan": {
      takes: "[ID]",
      help: "print which members may stop, or wait until ID may",
      flags: [WAIT, JSON_FORM, ...CONNECTION],
      examples: ["", "2 --wait 5m && ssh host-2 systemctl restart kv"],
      run: planRestart,
    },
    groups: {
      takes: "",
      help: "print the groups with their leaders and members",
      flags: [JSON_FORM, ...CONNECTION],
      examples: [""],
      run: listGroups,
    },
    "groups create": {
      takes: "N",
      help: "create a group, for the flag --group",
      flags: [JSON_FORM, ...CONNECTION],
      examples: ["7"],
      run: createGroup,
    },
    "groups delete": {
      takes: "N",
      help: "delete a group and its data",
      flags: [JSON_FORM, ...CONNECTION],
      examples: ["7"],
      run: deleteGroup,
    },
  },
  "Data": {
    snapshot: {
      takes: "",
      help: "store a snapshot on one member, and shorten its log",
      flags: USUAL,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: takeSnapshot,
    },
    backup: {
      takes: "FILE",
      help: "write all groups to a new file and verify it",
      flags: [
        { ...CONSISTENCY, value: "linearizable|stale" },
        JSON_FORM,
        ...CONNECTION,
      ],
      examples: ["kv.backup", "kv.backup --consistency stale"],
      run: runBackup,
    },
    "verify-backup": VERIFY_BACKUP,
    restore: {
      takes: "FILE",
      help: "create a member's data directory from a backup",
      flags: RESTORE,
      examples: [
        "kv.backup --id 4 --members 4=127.0.0.1:9001 --deployment kv-2",
      ],
      run: runRestore,
    },
    "clear-client": {
      takes: "CLIENT",
      help: "refuse all further writes of one client",
      flags: USUAL,
      examples: ["till-4"],
      notes:
        "CLIENT is the text before the slash in the client's Idempotency-Key.",
      run: clearClient,
    },
  },
  "Data directories": TOOLS,
  "Help": {
    help: {
      takes: "[COMMAND…]",
      help: "print the flags of a command, and examples",
      flags: [],
      examples: ["", "put", "lease grant"],
      run: ({ args, io }: Call) => {
        io.out(helpFor(args.join(" "), SECTIONS));
        return Promise.resolve(EXIT.ok);
      },
    },
    completion: {
      takes: "bash|zsh",
      help: "print a script that completes commands in a shell",
      flags: [],
      examples: [
        "bash > ~/.local/share/bash-completion/completions/kv",
        "zsh > ~/.zsh/_kv",
      ],
      run: ({ args, io }: Call) => {
        io.out(completionFor(args[0] === "zsh" ? "zsh" : "bash", COMMANDS));
        return Promise.resolve(EXIT.ok);
      },
    },
  },
};

/** All commands by their names. */
export const COMMANDS: Commands = Object.fromEntries(
  Object.values(SECTIONS).flatMap(Object.entries<Command>),
);
