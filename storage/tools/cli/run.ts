/**
 * Defines the commands and runs them.
 *
 * @module
 */
import { parseArgs } from "node:util";
import { Arguments, type FlagSpecs } from "./arguments.ts";
import { runBackup, runRestore, runVerifyBackup } from "./backups.ts";
import { runForce, runRepair } from "./change.ts";
import {
  describeError,
  EXIT,
  type ExitCode,
  exitCodeOf,
  messageOf,
  type ToolIo,
  UsageError,
} from "./io.ts";
import { runDump, runInspect, runVerify } from "./look.ts";

/** One command. */
interface Command {
  readonly takes: readonly string[];
  readonly flags: FlagSpecs;
  readonly help: string;
  readonly run: (args: Arguments, io: ToolIo) => Promise<ExitCode>;
}

const TEXT = { type: "string" } as const;
const TEXTS = { type: "string", multiple: true } as const;
const SWITCH = { type: "boolean" } as const;

const COMMANDS: Readonly<Record<string, Command>> = {
  inspect: {
    takes: ["DIR"],
    flags: {},
    help: "inspect DIR\n    show the contents of a data directory",
    run: runInspect,
  },
  verify: {
    takes: ["DIR"],
    flags: {},
    help: "verify DIR\n    check every checksum and list the damage",
    run: runVerify,
  },
  dump: {
    takes: ["DIR"],
    flags: { group: TEXT, from: TEXT, to: TEXT },
    help:
      "dump DIR --group G [--from INDEX] [--to INDEX]\n    print log entries as lines of JSON",
    run: runDump,
  },
  repair: {
    takes: ["DIR"],
    flags: { yes: SWITCH },
    help:
      "repair DIR [--yes]\n    drop damaged data and the entries that depend on it",
    run: runRepair,
  },
  backup: {
    takes: ["URL", "FILE"],
    flags: { stale: SWITCH, "token-file": TEXT, ca: TEXT },
    help:
      "backup URL FILE [--stale] [--token-file FILE] [--ca FILE]\n    fetch a backup from a running member at http://HOST:PORT or https://…;\n    --token-file has the administrator's token, --ca the authorities to trust",
    run: runBackup,
  },
  "verify-backup": {
    takes: ["FILE"],
    flags: {},
    help: "verify-backup FILE\n    check all data in a backup",
    run: runVerifyBackup,
  },
  restore: {
    takes: ["FILE"],
    flags: {
      data: TEXT,
      deployment: TEXT,
      group: TEXT,
      id: TEXT,
      address: TEXT,
      members: TEXT,
      "same-deployment": SWITCH,
      "skip-revisions": TEXT,
    },
    help:
      "restore FILE --data DIR --deployment NAME --id N\n    (--address HOST:PORT | --members N=HOST:PORT,…) [--group G]\n    [--same-deployment] [--skip-revisions COUNT]\n    create a new cluster from a backup",
    run: runRestore,
  },
  "force-new-cluster": {
    takes: ["DIR"],
    flags: {
      group: TEXTS,
      id: TEXTS,
      address: TEXTS,
      "as-group": TEXT,
      deployment: TEXT,
      other: TEXTS,
      "skip-revisions": TEXT,
      yes: SWITCH,
    },
    help:
      "force-new-cluster DIR --group G --id N --deployment NAME\n    [--address HOST:PORT] [--other DIR]…\n    [--as-group ID] [--skip-revisions COUNT] [--yes]\n    create a new cluster from the only surviving member",
    run: runForce,
  },
};

const HELP = `Tools for data directories and backups.

${Object.values(COMMANDS).map(({ help }) => `  balsa ${help}`).join("\n")}

All commands accept --json for machine-readable output. A failure is then an
object with the single field "error". Exit codes: 0 success and no damage;
1 damage or failure; 2 wrong arguments; 3 refused, nothing was changed (also
without --yes).`;

/**
 * Splits the arguments into the name of the command and the rest. Flags may come
 * before the name.
 */
export function splitCommand(
  args: readonly string[],
): readonly [name: string, rest: readonly string[]] {
  // A flag takes a value either in all commands or in none.
  const flags = Object.values(COMMANDS).map(({ flags }) => flags);
  const { tokens } = parseArgs({
    args: [...args],
    options: Object.assign({}, ...flags),
    strict: false,
    tokens: true,
  });
  const at = tokens.find(({ kind }) => kind === "positional")?.index ?? 0;
  return [args[at] ?? "help", args.toSpliced(at, 1)];
}

/**
 * Runs a command of `deno task balsa` and returns its exit code. Never throws.
 *
 * @param args The name of the command and its arguments, as in a shell.
 */
export async function runTool(
  args: readonly string[],
  io: ToolIo,
): Promise<ExitCode> {
  const [name, rest] = splitCommand(args);
  try {
    const isHelp = name === "help" || args.includes("--help") ||
      args.includes("-h");
    if (isHelp) {
      await io.out(HELP);
      return EXIT.ok;
    }
    const command = Object.hasOwn(COMMANDS, name) ? COMMANDS[name] : undefined;
    if (command === undefined) {
      throw new UsageError(
        `Cannot run "${name}": unknown command, expected ${
          Object.keys(COMMANDS).join(", ")
        }`,
      );
    }
    return await command.run(new Arguments(name, rest, command), io);
  } catch (error) {
    const message = messageOf(name, error);
    io.err(message);
    if (error instanceof UsageError) {
      io.err("run with --help for more information");
    }
    if (args.includes("--json")) {
      await io.out(JSON.stringify(describeError(error, message)));
    }
    return exitCodeOf(error);
  }
}
