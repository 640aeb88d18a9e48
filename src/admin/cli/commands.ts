/**
 * The table of the commands of `balsa`. The help, the checks of the arguments,
 * the completion in shells and `docs/reference/cli.md` come from this table.
 *
 * The code for data directories is loaded only by the commands that need it.
 * Otherwise it would take longer to start the other commands than to run them.
 *
 * @module
 */
import manifest from "../../../deno.json" with { type: "json" };
import {
  addMembers,
  changeMembers,
  clearClient,
  createGroup,
  deleteGroup,
  explain,
  listGroups,
  listMembers,
  moveMembers,
  showEvents,
  showMetrics,
  showStatus,
  takeSnapshot,
  transferLeadership,
  untilReady,
} from "./cluster_commands.ts";
import type { Command, Commands, FlagSpec, Program } from "./command.ts";
import { planRestart } from "./restart_plan.ts";
import type { ToolName } from "./tool_commands.ts";

export const ENDPOINT: FlagSpec = {
  name: "endpoint",
  value: "URL,…",
  help:
    "where members serve the admin app, such as http://HOST:PORT/admin; tried in this order (BALSA_ENDPOINT)",
};
export const TOKEN_FILE: FlagSpec = {
  name: "token-file",
  value: "FILE",
  help: "file with the token (BALSA_TOKEN_FILE, or the token in BALSA_TOKEN)",
};
export const TLS_FILES: readonly FlagSpec[] = [{
  name: "ca",
  value: "FILE",
  help:
    "CA certificates to trust for https://, in PEM (BALSA_CA, or the system's CAs)",
}, {
  name: "cert",
  value: "FILE",
  help: "certificate to present for https://, in PEM (BALSA_CERT, or none)",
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
  value: "N",
  help: "number of the group that the command uses (the first group)",
};
export const ANY_GROUP: FlagSpec = {
  name: "group",
  value: "GROUP",
  help: "number or name of the group that the command uses (the first group)",
};
export const WAIT: FlagSpec = {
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
  help: "name of the new cluster, which must never have been used",
};
const SKIP_REVISIONS: FlagSpec = {
  name: "skip-revisions",
  value: "N",
  help: "revisions to skip, so that none is used twice (1000000000000)",
};
const AS_GROUP: FlagSpec = {
  name: "as-group",
  value: "N",
  help: "new number of the group, if there is only one (its old number)",
};
const YES: FlagSpec = {
  name: "yes",
  help: "apply the plan; without this flag, the command only prints it",
};

const MEMBER_NOTE = "MEMBER is the id of a member, or its Raft address.";

/** Returns a function that loads a command of `tool_commands.ts` and runs it. */
function tool(name: ToolName): Command["run"] {
  return async (call) => {
    const { runTool } = await import("./tool_commands.ts");
    return await runTool(name, call);
  };
}

/**
 * Returns the commands that every program has, below the titles of the help.
 *
 * @param connection The flags of all commands that send requests.
 */
export function adminSections(
  connection: readonly FlagSpec[],
): Program["sections"] {
  const ofHost = [JSON_FORM, ...connection];
  const ofGroup = [ANY_GROUP, ...ofHost];
  return {
    "State of the cluster": stateCommands(ofGroup, connection),
    "Members": {
      ...memberCommands(ofGroup),
      ...restartCommands(ofGroup, ofHost),
    },
    "Groups": groupCommands(ofHost),
    "Data": dataCommands(ofGroup, ofHost),
    "Data directories": DIRECTORY_COMMANDS,
  };
}

function stateCommands(
  ofGroup: readonly FlagSpec[],
  connection: readonly FlagSpec[],
): Commands {
  return {
    status: {
      takes: "",
      help: "print the state of one member",
      flags: ofGroup,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: showStatus,
    },
    explain: {
      takes: "",
      help: "print whether a member can serve, or why not",
      flags: ofGroup,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: explain,
    },
    ready: {
      takes: "",
      help: "exit with 0 if a member is ready, and with 1 otherwise",
      flags: [
        { ...WAIT, help: "how long to wait until a member is ready (0)" },
        JSON_FORM,
        ...connection,
      ],
      examples: ["", "--wait 30s && ./import.sh"],
      notes:
        "A member is ready when it knows the leader and has caught up in all groups.",
      run: untilReady,
    },
    events: {
      takes: "",
      help: "print the latest events, such as new leaders",
      flags: [JSON_FORM, ...connection],
      examples: [""],
      run: showEvents,
    },
    metrics: {
      takes: "",
      help: "print the metrics of one member for Prometheus",
      flags: connection,
      examples: ["", "| grep leader"],
      run: showMetrics,
    },
    record: {
      takes: "FILE",
      help: "save a member's latest inputs for replay",
      flags: ofGroup,
      examples: ["fault.recording --endpoint 127.0.0.1:8002"],
      run: tool("record"),
    },
  };
}

function memberCommands(ofGroup: readonly FlagSpec[]): Commands {
  const change = [EXPECT, ...ofGroup];
  return {
    members: {
      takes: "",
      help: "print the members and the configuration version",
      flags: ofGroup,
      examples: ["", "--json"],
      run: listMembers,
    },
    add: {
      takes: "[ID=]HOST:PORT…",
      help: "add members, or readmit an address that was removed",
      flags: [
        {
          name: "role",
          value: "voter|learner|staging|witness",
          help: "role of new members that have an ID (voter)",
        },
        ...change,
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
      flags: change,
      examples: ["4=10.0.0.5:9001", "10.0.0.4:9001=10.0.0.5:9001"],
      notes: MEMBER_NOTE,
      run: moveMembers,
    },
    remove: {
      takes: "MEMBER…",
      help: "remove members permanently",
      flags: change,
      examples: ["10.0.0.4:9001", "4 5 --expect 12"],
      notes: MEMBER_NOTE,
      run: changeMembers("remove"),
    },
    promote: {
      takes: "MEMBER…",
      help: "turn learners into voters",
      flags: change,
      examples: ["4"],
      notes: MEMBER_NOTE,
      run: changeMembers("promote"),
    },
    demote: {
      takes: "MEMBER…",
      help: "turn voters into learners",
      flags: change,
      examples: ["4"],
      notes: MEMBER_NOTE,
      run: changeMembers("demote"),
    },
  };
}

function restartCommands(
  ofGroup: readonly FlagSpec[],
  ofHost: readonly FlagSpec[],
): Commands {
  return {
    transfer: {
      takes: "[MEMBER]",
      help: "transfer leadership, optionally to a given member",
      flags: ofGroup,
      examples: ["", "2"],
      notes: MEMBER_NOTE,
      run: transferLeadership,
    },
    "restart-plan": {
      takes: "[MEMBER]",
      help: "print which members may stop, or wait until one may",
      flags: [WAIT, ...ofHost],
      examples: ["", "2 --wait 5m && ssh host-2 systemctl restart orders"],
      notes: MEMBER_NOTE,
      run: planRestart,
    },
  };
}

function groupCommands(flags: readonly FlagSpec[]): Commands {
  return {
    groups: {
      takes: "",
      help: "print the groups with their leaders and members",
      flags,
      examples: [""],
      run: listGroups,
    },
    "groups create": {
      takes: "NAME",
      help: "create a group in the program's catalog",
      flags,
      examples: ["7"],
      run: createGroup,
    },
    "groups delete": {
      takes: "NAME",
      help: "delete a group and its data",
      flags: [{
        name: "force",
        help:
          "delete a group that has lost its quorum; shut down all removed servers first",
      }, ...flags],
      examples: ["7", "7 --force"],
      run: deleteGroup,
    },
  };
}

function dataCommands(
  ofGroup: readonly FlagSpec[],
  ofHost: readonly FlagSpec[],
): Commands {
  return {
    snapshot: {
      takes: "",
      help: "take a snapshot on one member and compact its log",
      flags: ofGroup,
      examples: ["", "--endpoint 127.0.0.1:8002"],
      run: takeSnapshot,
    },
    backup: {
      takes: "FILE",
      help: "write all groups to a new file and verify it",
      flags: [{
        name: "consistency",
        value: "linearizable|stale",
        help:
          "how recent the data must be; stale needs no quorum (linearizable)",
      }, ...ofHost],
      examples: ["monday.backup", "monday.backup --consistency stale"],
      run: tool("backup"),
    },
    "verify-backup": {
      takes: "FILE",
      help: "check all data in a backup",
      flags: [JSON_FORM],
      examples: ["monday.backup"],
      run: tool("verifyBackup"),
    },
    restore: RESTORE,
    "clear-client": {
      takes: "CLIENT",
      help: "reject all further writes from one client",
      flags: ofGroup,
      examples: ["till-4"],
      notes: "CLIENT is the name of the client's session.",
      run: clearClient,
    },
  };
}

const RESTORE: Command = {
  takes: "FILE",
  help: "create a member's data directory from a backup",
  flags: [
    { name: "data", value: "DIR", help: "data directory to create" },
    DEPLOYMENT,
    {
      name: "members",
      value: "[ID=]HOST:PORT,…",
      help:
        "Raft addresses of all members of the new cluster, the same for each of them (only this member)",
    },
    {
      name: "address",
      value: "HOST:PORT",
      help: "Raft address of this member (looked up in --members by --id)",
    },
    {
      name: "id",
      value: "N",
      help: "id of this member (looked up in --members by --address)",
    },
    AS_GROUP,
    {
      name: "same-deployment",
      help:
        "allow the name of the old cluster; only if all of its members are destroyed",
    },
    SKIP_REVISIONS,
    JSON_FORM,
  ],
  examples: [
    "monday.backup --data data --deployment orders-2 --members a:9001,b:9001,c:9001 --address a:9001",
    "monday.backup --data data --deployment orders-2 --members 4=a:9001,5=b:9001,6=c:9001 --id 4",
  ],
  notes:
    `Restore the same backup on each member, and then start the members with the new
deployment. If --members has no ids, they are the positions in the sorted list of
addresses, from 1.`,
  run: tool("restore"),
};

const DIRECTORY_COMMANDS: Commands = {
  inspect: {
    takes: "DIR",
    help: "print the groups and files in a data directory",
    flags: [JSON_FORM],
    examples: ["data/member-1"],
    run: tool("inspect"),
  },
  verify: {
    takes: "DIR",
    help: "check all files in a data directory",
    flags: [JSON_FORM],
    examples: ["data/member-1"],
    notes: "The exit code is 1 if there is damage.",
    run: tool("verify"),
  },
  dump: {
    takes: "DIR",
    help: "print log entries as lines of JSON",
    flags: [
      { ...GROUP, help: "number of the group (1)" },
      { name: "from", value: "INDEX", help: "first entry (the oldest one)" },
      { name: "to", value: "INDEX", help: "last entry (the newest one)" },
      JSON_FORM,
    ],
    examples: ["data/member-1", "data/member-1 --group 2 --from 10 --to 20"],
    run: tool("dump"),
  },
  repair: {
    takes: "DIR",
    help: "drop damaged data and the log after it",
    flags: [YES, JSON_FORM],
    examples: ["data/member-1", "data/member-1 --yes"],
    run: tool("repair"),
  },
  "force-new-cluster": {
    takes: "DIR",
    help: "create a new cluster from the only survivor",
    flags: [
      {
        ...GROUP,
        help: "a group in the directory; repeat this flag for each (1)",
        repeats: true,
      },
      {
        name: "id",
        value: "N",
        help: "new id of the member, which must never have been used",
      },
      DEPLOYMENT,
      {
        name: "address",
        value: "HOST:PORT",
        help: "new Raft address of the member (the old one)",
      },
      AS_GROUP,
      {
        name: "other",
        value: "DIR",
        help: "data directory of another surviving member; repeat for each",
        repeats: true,
      },
      SKIP_REVISIONS,
      YES,
      JSON_FORM,
    ],
    examples: ["data/member-3 --id 4 --deployment orders-2"],
    run: tool("force"),
  },
};

const SQLITE_COMMANDS: Commands = {
  "export-sqlite": {
    takes: "BACKUP FILE",
    help: "write the database in a backup to a new SQLite file",
    flags: [GROUP, JSON_FORM],
    examples: ["monday.backup monday.db"],
    notes:
      `The backup must be from openDatabase(). FILE appears only after all checksums
of the backup are verified.`,
    run: tool("exportSqlite"),
  },
};

/** The program `balsa`. */
export const BALSA: Program = {
  name: "balsa",
  version: manifest.version,
  about: "Operates a cluster through its admin app, and works on its data.",
  sections: {
    ...adminSections([ENDPOINT, TOKEN_FILE, ...TLS_FILES]),
    "Replicated SQLite": SQLITE_COMMANDS,
  },
};
