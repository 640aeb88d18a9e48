/**
 * The command table of `balsa`. It drives the help, argument validation, shell
 * completion and `docs/reference/cli.md`.
 *
 * The storage tools are imported lazily, because loading them takes longer than
 * most commands take to run.
 *
 * @module
 */
import manifest from "../../deno.json" with { type: "json" };
import { formatCalls } from "./calls_command.ts";
import {
  addMembers,
  changeMembers,
  clearClient,
  createGroup,
  deleteGroup,
  formatExplanation,
  formatGroups,
  formatMembers,
  formatStatus,
  moveMembers,
  showEvents,
  showMetrics,
  takeSnapshot,
  transferLeadership,
  untilReady,
} from "./cluster_commands.ts";
import type { Command, Commands, FlagSpec, Program } from "./command.ts";
import {
  acceptRelease,
  repairRow,
  repairTimer,
  runCall,
  showData,
  showTimers,
} from "./data_commands.ts";
import { purge } from "./purge_command.ts";
import { planRestart } from "./restart_plan.ts";
import type { ToolName } from "./tool_commands.ts";

export const ENDPOINT: FlagSpec = {
  name: "endpoint",
  value: "URL,…",
  help:
    "admin app URLs to try in order, such as http://HOST:PORT/admin (BALSA_ENDPOINT)",
};
export const TOKEN_FILE: FlagSpec = {
  name: "token-file",
  value: "FILE",
  help:
    "file that contains the access token (BALSA_TOKEN_FILE, or the token in BALSA_TOKEN)",
};
export const TLS_FILES: readonly FlagSpec[] = [{
  name: "ca",
  value: "FILE",
  help:
    "CA certificates to trust, in PEM; implies HTTPS (BALSA_CA, or the system's CAs)",
}, {
  name: "cert",
  value: "FILE",
  help: "certificate to present, in PEM; implies HTTPS (BALSA_CERT, or none)",
}, {
  name: "cert-key",
  value: "FILE",
  help: "private key of --cert, in PEM (BALSA_CERT_KEY)",
}];
export const JSON_FORM: FlagSpec = {
  name: "json",
  help: "print the result as JSON",
};
export const GROUP: FlagSpec = {
  name: "group",
  value: "GROUP",
  help:
    "name of the group, or number:N; without a catalog, a plain number also works (the first group)",
};
const WAIT: FlagSpec = {
  name: "wait",
  value: "TIME",
  help: "how long to wait (no limit)",
};
const EXPECT: FlagSpec = {
  name: "expect",
  value: "VERSION",
  help: "fail unless the configuration has this version",
};
const DEPLOYMENT: FlagSpec = {
  name: "deployment",
  value: "NAME",
  help: "name of the new cluster; choose a name that has never been used",
};
const SKIP_REVISIONS: FlagSpec = {
  name: "skip-revisions",
  value: "N",
  help:
    "revisions to skip in addition to those that every recovery skips; rarely needed",
};
const AS_GROUP: FlagSpec = {
  name: "as-group",
  value: "N",
  help:
    "new group number, allowed only if the data contains a single group (the old number)",
};
const CONSISTENCY: FlagSpec = {
  name: "consistency",
  value: "linearizable|stale",
  help:
    "how recent the data must be; a stale backup works without a quorum (linearizable)",
};
const FORCE_NAME: FlagSpec = {
  name: "force",
  help:
    "use the name even if its group has moved to another cluster, or restore it beside an unclaimed copy",
};
const YES: FlagSpec = {
  name: "yes",
  help:
    "make the changes; without this flag, the command only prints what it would do",
};

/** The flags of all commands that send requests. */
const CONNECTION = [ENDPOINT, TOKEN_FILE, ...TLS_FILES];
const HOST_FLAGS = [JSON_FORM, ...CONNECTION];
const GROUP_FLAGS = [GROUP, ...HOST_FLAGS];
const CHANGE_FLAGS = [EXPECT, ...GROUP_FLAGS];

const MEMBER_NOTE = "MEMBER is a member's ID or Raft address.";

/** Returns a function that loads a command of `tool_commands.ts` and runs it. */
function tool(name: ToolName): Command["run"] {
  return async (call) => {
    const { runTool } = await import("./tool_commands.ts");
    return await runTool(name, call);
  };
}

const STATE_COMMANDS: Commands = {
  status: {
    takes: "",
    help: "print the state of one member",
    flags: GROUP_FLAGS,
    examples: ["", "--endpoint 127.0.0.1:8002"],
    run: (call) => call.send("/status", formatStatus),
  },
  explain: {
    takes: "",
    help: "explain whether a member can serve requests",
    flags: GROUP_FLAGS,
    examples: ["", "--endpoint 127.0.0.1:8002"],
    run(call) {
      if (call.servers.endpoints.length > 1) {
        call.io.err(
          "This explanation covers only the first member that responds. Other members may have other problems: ask each with --endpoint",
        );
      }
      return call.send("/explain", formatExplanation);
    },
  },
  ready: {
    takes: "",
    help: "exit with 0 if a member is ready, and with 1 otherwise",
    flags: [
      { ...WAIT, help: "how long to wait until a member is ready (0)" },
      ...HOST_FLAGS,
    ],
    examples: ["", "--wait 30s && ./import.sh"],
    notes:
      "A member is ready when it knows the leader and has caught up in all groups.",
    run: untilReady,
  },
  events: {
    takes: "",
    help: "print recent events, such as leader changes",
    flags: HOST_FLAGS,
    examples: [""],
    run: showEvents,
  },
  calls: {
    takes: "",
    help: "print the calls of the last two minutes on all members, by name",
    flags: HOST_FLAGS,
    examples: ["", "--json"],
    notes:
      `LIMIT is the largest part of a limit that a call has used since its member
started, and ! marks more than half.
The text of SQL statements needs the administrator's token.`,
    run: (call) => call.send("/calls", formatCalls),
  },
  metrics: {
    takes: "",
    help: "print one member's metrics in Prometheus format",
    flags: CONNECTION,
    examples: ["", "| grep leader"],
    run: showMetrics,
  },
};

const MEMBER_COMMANDS: Commands = {
  members: {
    takes: "",
    help: "print the members and the configuration version",
    flags: GROUP_FLAGS,
    examples: ["", "--json"],
    notes:
      `ENTRIES is the last index that a member has acknowledged to this leader,
or 0 if it has not responded since the election.`,
    run: (call) => call.send("/members", formatMembers),
  },
  add: {
    takes: "[ID=]HOST:PORT…",
    help: "add members, or readmit an address that was removed",
    flags: [
      {
        name: "role",
        value: "voter|learner|staging|witness",
        help: "role of the new members; requires their IDs (voter)",
      },
      ...CHANGE_FLAGS,
    ],
    examples: ["10.0.0.4:9001", "4=10.0.0.4:9001 --role learner"],
    notes:
      `If you omit the ID, the group chooses one. The server then joins automatically
and becomes a voter once it has caught up. If you give an ID, first start the
server with that ID and the join option.`,
    run: addMembers,
  },
  move: {
    takes: "MEMBER=HOST:PORT…",
    help: "change the Raft addresses of members",
    flags: CHANGE_FLAGS,
    examples: ["4=10.0.0.5:9001", "10.0.0.4:9001=10.0.0.5:9001"],
    notes: MEMBER_NOTE,
    run: moveMembers,
  },
  remove: {
    takes: "MEMBER…",
    help: "remove members permanently",
    flags: CHANGE_FLAGS,
    examples: ["10.0.0.4:9001", "4 5 --expect 12"],
    notes: MEMBER_NOTE,
    run: changeMembers("remove"),
  },
  promote: {
    takes: "MEMBER…",
    help: "turn learners into voters",
    flags: CHANGE_FLAGS,
    examples: ["4"],
    notes: MEMBER_NOTE,
    run: changeMembers("promote"),
  },
  demote: {
    takes: "MEMBER…",
    help: "turn voters into learners",
    flags: CHANGE_FLAGS,
    examples: ["4"],
    notes: MEMBER_NOTE,
    run: changeMembers("demote"),
  },
};

const RESTART_COMMANDS: Commands = {
  transfer: {
    takes: "[MEMBER]",
    help: "transfer leadership, optionally to a given member",
    flags: GROUP_FLAGS,
    examples: ["", "2"],
    notes: MEMBER_NOTE,
    run: transferLeadership,
  },
  "restart-plan": {
    takes: "[MEMBER]",
    help: "show which members can be stopped safely",
    flags: [WAIT, ...HOST_FLAGS],
    examples: [
      "",
      "host-2:9000 --wait 5m && ssh host-2 systemctl restart orders",
    ],
    notes:
      `If you specify MEMBER, the command waits until that member is safe to stop,
and reserves it: no other voter may stop until it has restarted, or for a minute.
Otherwise it waits only with --wait, until any member is.
${MEMBER_NOTE}`,
    run: planRestart,
  },
};

const GROUP_COMMANDS: Commands = {
  groups: {
    takes: "",
    help:
      "print the groups with their leaders, sizes, write rates and problems",
    flags: HOST_FLAGS,
    examples: [""],
    run: (call) => call.send("/groups", formatGroups),
  },
  "groups create": {
    takes: "NAME",
    help: "create a group in the application's catalog",
    flags: [FORCE_NAME, ...HOST_FLAGS],
    examples: ["acme"],
    run: createGroup,
  },
  "groups delete": {
    takes: "NAME",
    help: "delete a group and its data, or cancel a restore",
    flags: [
      {
        name: "force",
        help:
          "delete a group that has lost its quorum; shut down all removed servers first",
      },
      YES,
      ...HOST_FLAGS,
    ],
    examples: [
      "acme",
      "acme --yes",
      "acme --force --yes",
      "number:1000007 --yes",
    ],
    run: deleteGroup,
  },
  "groups backup": {
    takes: "NAME FILE",
    help: "back up one group and verify the backup",
    flags: [CONSISTENCY, ...HOST_FLAGS],
    examples: ["acme acme.backup"],
    run: tool("runGroupBackup"),
  },
  "groups restore": {
    takes: "NAME FILE",
    help: "create a group from a backup of one group or of a cluster",
    flags: [
      {
        name: "from",
        value: "NAME",
        help: "name of the group in the backup (the new group's name)",
      },
      {
        name: "replace",
        help:
          "replace an existing group, and lose all writes that are not in the backup",
      },
      {
        name: "timers",
        value: "keep|drop",
        help:
          "whether to run the backup's timers and tasks; required if the group uses defineMachine()",
      },
      {
        name: "idempotency-key",
        value: "KEY",
        help:
          "do nothing if a restore with this key has succeeded in the last 24 hours (a random key)",
      },
      FORCE_NAME,
      ...HOST_FLAGS,
    ],
    examples: [
      "acme monday.backup --replace --timers keep",
      "acme-copy monday.backup --from acme --timers drop",
    ],
    run: tool("runGroupRestore"),
  },
  "groups move": {
    takes: "NAME",
    help: "move a group to another cluster, or finish an interrupted move",
    flags: [{
      name: "to",
      value: "URL,…",
      help: "admin app URLs of the destination",
    }, {
      name: "to-token-file",
      value: "FILE",
      help:
        "file that contains the destination's token (BALSA_TO_TOKEN_FILE, or the source's token)",
    }, {
      name: "cancel",
      help:
        "undo an unfinished move, so that the source serves the group again",
    }, {
      name: "force",
      help:
        "end the move although the destination cannot confirm that it has the group",
    }, {
      name: "lost",
      value: "DEPLOYMENT",
      help:
        "declare that this destination is shut down for good, and will never serve the group; can be repeated",
      repeats: true,
    }, ...HOST_FLAGS],
    examples: [
      "acme --to https://west:8000/admin",
      "acme --to https://west:8000/admin --cancel",
      "acme --to https://west:8000/admin --cancel --lost west",
    ],
    notes: `--endpoint is the source. The TLS flags apply to both clusters.
The group refuses all calls until the move is finished or canceled.`,
    run: tool("runGroupMove"),
  },
};

const RESTORE: Command = {
  takes: "FILE",
  help: "create a member's storage from a backup",
  flags: [
    {
      name: "data",
      value: "PATH",
      help: "data directory to create, or the database file of another storage",
    },
    {
      name: "storage",
      value: "wal|sqlite|deno-kv",
      help: "storage type of the member (wal)",
    },
    DEPLOYMENT,
    {
      name: "members",
      value: "[ID=]HOST:PORT,…",
      help:
        "Raft addresses of all members on which you restore the backup; pass the same list on each (only this member)",
    },
    {
      name: "address",
      value: "HOST:PORT",
      help:
        "Raft address of this member (the address that --members lists for --id)",
    },
    {
      name: "id",
      value: "N",
      help: "ID of this member (the ID that --members assigns to --address)",
    },
    {
      name: "other",
      value: "FILE",
      help:
        "additional backup, used for groups that are missing from the earlier ones; can be repeated",
      repeats: true,
    },
    AS_GROUP,
    {
      name: "same-deployment",
      help:
        "allow reusing the old cluster's name; use this flag only if all the old members have been destroyed",
    },
    SKIP_REVISIONS,
    JSON_FORM,
  ],
  examples: [
    "monday.backup --data data --deployment orders-2 --address a:9001",
    "monday.backup --data data --deployment orders-2 --members a:9001,b:9001,c:9001 --address a:9001",
    "monday.backup --data data/raft.db --storage sqlite --deployment orders-2 --members 4=a:9001,5=b:9001,6=c:9001 --id 4",
  ],
  notes:
    `Restore the backup on one server. Then start all servers with the new deployment
name and the join option, so that a wrong --data cannot bootstrap an empty
cluster. With a large backup, it can be faster to restore it on every server and
list them all in --members. Members without IDs are numbered from 1 in the sorted
order of their addresses.`,
  run: tool("runRestore"),
};

const DATA_COMMANDS: Commands = {
  snapshot: {
    takes: "",
    help: "take a snapshot on one member and compact its log",
    flags: GROUP_FLAGS,
    examples: ["", "--endpoint 127.0.0.1:8002"],
    run: takeSnapshot,
  },
  purge: {
    takes: "",
    help: "remove deleted data from the files of all members",
    flags: HOST_FLAGS,
    examples: [""],
    notes:
      "Fails unless every member of every group confirms. It is safe to repeat. Earlier backups keep the data.",
    run: purge,
  },
  backup: {
    takes: "FILE",
    help: "back up all groups and verify the backup",
    flags: [CONSISTENCY, ...HOST_FLAGS],
    examples: ["monday.backup", "monday.backup --consistency stale"],
    run: tool("runBackup"),
  },
  "verify-backup": {
    takes: "FILE",
    help: "check all data in a backup",
    flags: [JSON_FORM],
    examples: ["monday.backup"],
    run: tool("runVerifyBackup"),
  },
  restore: RESTORE,
  "clear-client": {
    takes: "CLIENT",
    help: "reject all further writes from one client",
    flags: GROUP_FLAGS,
    examples: ["till-4"],
    notes: "CLIENT is the name of the client's session.",
    run: clearClient,
  },
};

const DIRECTORY_COMMANDS: Commands = {
  inspect: {
    takes: "PATH",
    help: "print the groups in a data directory or database file",
    flags: [JSON_FORM],
    examples: ["data/member-1", "data/member-1/raft.db"],
    notes:
      "The member of a database file must be stopped. Deno KV needs Deno with --unstable-kv.",
    run: tool("runInspect"),
  },
  verify: {
    takes: "DIR",
    help: "check all files of a write-ahead log",
    flags: [JSON_FORM],
    examples: ["data/member-1"],
    notes: "The exit code is 1 if any file is damaged.",
    run: tool("runVerify"),
  },
  dump: {
    takes: "PATH",
    help: "print log entries as JSON Lines",
    flags: [
      GROUP,
      {
        name: "from",
        value: "INDEX",
        help: "first entry to print (the oldest entry)",
      },
      {
        name: "to",
        value: "INDEX",
        help: "last entry to print (the newest entry)",
      },
      JSON_FORM,
    ],
    examples: ["data/member-1", "data/member-1 --group 2 --from 10 --to 20"],
    run: tool("runDump"),
  },
  repair: {
    takes: "DIR",
    help: "discard damaged data and all later log entries",
    flags: [YES, JSON_FORM],
    examples: ["data/member-1", "data/member-1 --yes"],
    run: tool("runRepair"),
  },
  "force-new-cluster": {
    takes: "PATH",
    help: "create a new cluster from one surviving member",
    flags: [
      {
        name: "id",
        value: "N",
        help: "new ID of the member; choose an ID that has never been used",
      },
      DEPLOYMENT,
      {
        name: "address",
        value: "HOST:PORT",
        help: "new Raft address of the member (the old address)",
      },
      {
        ...GROUP,
        help: "recover only this group; requires --as-group (all groups)",
      },
      { ...AS_GROUP, help: "number of that group in the new cluster" },
      {
        name: "other",
        value: "PATH",
        help:
          "data directory or database file of another surviving member, used for groups in which its data is newer; repeat this flag for each survivor",
        repeats: true,
      },
      SKIP_REVISIONS,
      {
        name: "storage-id",
        value: "HEX",
        help:
          "ID of the survivor's storage, as shown in the plan; required with --yes",
      },
      YES,
      JSON_FORM,
    ],
    examples: ["data/member-3 --id 4 --deployment orders-2"],
    run: tool("runForce"),
  },
};

const ROW_FLAGS = [{
  name: "expect",
  value: "ETAG",
  help: "the row's current etag, as shown by data --key; required",
}, ...GROUP_FLAGS];
const BROWSE_FLAGS = [
  {
    name: "limit",
    value: "N",
    help: "maximum number of rows (50; all with --json)",
  },
  { name: "backup", value: "FILE", help: "read a backup instead of a cluster" },
  GROUP,
  { ...JSON_FORM, help: "print JSON Lines" },
  ...CONNECTION,
];

const TABLE_COMMANDS: Commands = {
  data: {
    takes: "[TABLE]",
    help: "print the tables and fields, or the rows of a table",
    flags: [
      { name: "key", value: "KEY", help: "print one row in full" },
      {
        name: "index",
        value: "NAME",
        help: "print the rows in the order of this index",
      },
      {
        name: "prefix",
        value: "PREFIX",
        help:
          "print only rows whose key starts with this string or these tuple elements; with --index, match the indexed values",
      },
      ...BROWSE_FLAGS,
    ],
    examples: [
      "",
      "jobs --key 7",
      "jobs --index byStatus --prefix failed",
      "jobs --json --backup monday.backup",
    ],
    notes: "KEY and PREFIX are JSON, or a string without quotes.",
    run: showData,
  },
  call: {
    takes: "NAME [JSON]",
    help: "run a query or command",
    flags: [{
      name: "kind",
      value: "command|query",
      help: "which to run if a command and a query have the same name",
    }, {
      name: "caller",
      value: "USER",
      help:
        "run as the user with this ID, which the handler receives as ctx.caller",
    }, {
      name: "idempotency-key",
      value: "KEY",
      help:
        "print the first result if the command has already run with this key (a random key)",
    }, ...GROUP_FLAGS],
    examples: ["stats", `hold '{"seat":"A1"}' --caller alice`],
    run: runCall,
  },
  "row set": {
    takes: "TABLE KEY JSON",
    help: "correct a row, unless it has changed",
    flags: ROW_FLAGS,
    examples: [`jobs 7 '{"tries":0}' --expect 1-9f86d081884c7d65`],
    run: repairRow,
  },
  "row delete": {
    takes: "TABLE KEY",
    help: "delete a row, unless it has changed",
    flags: ROW_FLAGS,
    examples: ["jobs 7 --expect 1-9f86d081884c7d65"],
    run: repairRow,
  },
  timers: {
    takes: "",
    help: "print the pending timers and tasks, and their last errors",
    flags: BROWSE_FLAGS,
    examples: [""],
    run: showTimers,
  },
  "timers retry": {
    takes: "TIMER",
    help: "run a failed timer or task now",
    flags: GROUP_FLAGS,
    examples: ["1893456000000-a2c700a0"],
    run: repairTimer,
  },
  "timers cancel": {
    takes: "TIMER",
    help: "delete a timer or task, and abort a running attempt",
    flags: GROUP_FLAGS,
    examples: ["1893456000000-a2c700a0"],
    run: repairTimer,
  },
  "release accept": {
    takes: "RELEASE",
    help:
      "allow a refused release to serve, even though it rejects stored data",
    flags: GROUP_FLAGS,
    examples: ["5d41402a"],
    notes:
      "Copy RELEASE from the error message. Send the command to a refused member, which checks that RELEASE matches. A release with a new version cannot be accepted.",
    run: acceptRelease,
  },
};

const SQLITE_COMMANDS: Commands = {
  sql: {
    takes: "[SQL]",
    help: "run SQL from the argument, standard input or a prompt",
    flags: GROUP_FLAGS,
    examples: ["", `"SELECT * FROM users"`, "< dump.sql"],
    notes:
      `A script, such as a .dump of the sqlite3 shell, runs atomically. At the prompt,
statements after BEGIN are queued, and run when you enter COMMIT or ROLLBACK.`,
    run: async (call) => (await import("./sql_command.ts")).runSql(call),
  },
  "export-sqlite": {
    takes: "BACKUP FILE",
    help: "write a backup's database to a new SQLite file",
    flags: [GROUP, JSON_FORM],
    examples: ["monday.backup monday.db"],
    notes:
      `The backup must come from a database opened with openDatabase(). FILE is
created only after all checksums in the backup have been verified.`,
    run: tool("runExportSqlite"),
  },
};

export const BALSA: Program = {
  name: "balsa",
  version: manifest.version,
  about: "Operates a cluster through its admin app, and works on its data.",
  sections: {
    "State of the cluster": STATE_COMMANDS,
    "Members": { ...MEMBER_COMMANDS, ...RESTART_COMMANDS },
    "Groups": GROUP_COMMANDS,
    "Data": DATA_COMMANDS,
    "Data directories": DIRECTORY_COMMANDS,
    "Tables and timers": TABLE_COMMANDS,
    "Replicated SQLite": SQLITE_COMMANDS,
  },
};
