/**
 * The commands for backups and data directories. They call the same functions
 * as `deno task balsa`, and with `--json`, print the same results.
 *
 * @module
 */
import { statSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { parseArgs } from "node:util";
import type { Call, Command, Commands } from "./client_command.ts";
import { membersSchema } from "../config/config.ts";
import { EXIT, type ExitCode, ExitError, messageOf } from "../util/exit.ts";
import { type FlagSpec, JSON_FORM, usage } from "../config/flags.ts";
import { formatBytes, progressBar, showProgress } from "./output.ts";

/**
 * `kv backup`: downloads a backup and verifies it.
 *
 * @throws {ExitError} Code 3, if the file exists; code 1, if the backup fails.
 */
export async function runBackup(call: Call): Promise<ExitCode> {
  const { args: [file = ""], flags, io, servers } = call;
  // Check the token with a small request first. If the request fails, `show`
  // prints advice, which the errors of `fetchBackup` do not contain.
  const check = await servers.call("/explain");
  if (!check.ok) return await call.show(check, String);
  const consistency = flags.get("consistency") ?? "linearizable";
  const url = await servers.urlOf(`/backup?consistency=${consistency}`);
  const { ca, headers } = servers;
  const { fetchBackup } = await import("@balsa/raft/tools");
  let done = 0;
  const progress = (bytes: number) => done = bytes;
  const checked = await showProgress(
    io,
    () => `downloading the backup: ${formatBytes(done)}`,
    attempt(() =>
      untilInterrupted((signal) =>
        fetchBackup({ url, headers, ca, file, progress, signal })
      )
    ),
  );
  const { bytes, groups, manifest } = checked;
  const extent = groups.length === 1
    ? `up to entry ${manifest.index}`
    : `all ${groups.length} groups`;
  io.out(
    call.form === "json"
      ? JSON.stringify(checked)
      : `wrote and verified ${file}: ${
        formatBytes(bytes)
      } of "${manifest.deployment}", ${extent}`,
  );
  return EXIT.ok;
}

/**
 * `kv restore`: creates the data directory for one member of a new cluster.
 *
 * @throws {ExitError} Code 2, if a flag is missing or wrong; code 3, if the
 *   directory or the deployment cannot be used; code 1, if the backup is
 *   damaged.
 */
export async function runRestore(call: Call): Promise<ExitCode> {
  const { args: [file = ""], flags, io } = call;
  const required = (name: string) => {
    const value = flags.get(name);
    if (value !== undefined) return value;
    throw usage(`Cannot restore "${file}": --${name} is missing`);
  };
  const id = Number(required("id"));
  const members = membersSchema.safeParse(required("members"));
  if (!members.success) {
    throw usage(
      `Cannot use --members: it is "${
        flags.get("members")
      }", expected ID=HOST:PORT,ID=HOST:PORT,…`,
    );
  }
  const { restore } = await import("@balsa/raft/tools");
  let done = 0;
  const options = {
    file,
    directory: flags.get("data") ?? join("data", `member-${id}`),
    deployment: required("deployment"),
    id,
    members: members.data,
    sameDeployment: flags.has("same-deployment"),
    skipRevisions: call.number("skip-revisions"),
    progress: (bytes: number) => done = bytes,
  };
  const total = statSync(file, { throwIfNoEntry: false })?.size ?? 0;
  const outcome = await showProgress(
    io,
    () =>
      done === 0
        ? "checking the backup"
        : `restoring the backup ${progressBar(done, total)}`,
    attempt(() => restore(options)),
  );
  const { bytes, conf, directory } = outcome;
  io.out(
    call.form === "json"
      ? JSON.stringify(outcome)
      : `restored ${
        formatBytes(bytes)
      } to ${directory}, for a cluster with the voters ${
        conf.voters.join(", ")
      }`,
  );
  return EXIT.ok;
}

/** A flag of `restore` and `force-new-cluster`. */
export const SKIP_REVISIONS: FlagSpec = {
  name: "skip-revisions",
  value: "N",
  help: "revisions to skip, so that none is used twice (1000000000000)",
};

const YES: FlagSpec = {
  name: "yes",
  help: "apply the plan; without this flag, the command only prints it",
};
/** Flags of `force-new-cluster`. */
const FORCE: readonly FlagSpec[] = [
  {
    name: "group",
    value: "N",
    help: "a group in the directory; repeat this flag and --id for each",
    repeats: true,
  },
  {
    name: "id",
    value: "N",
    help: "new id of the member, never used before, the same for each group",
    repeats: true,
  },
  {
    name: "deployment",
    value: "NAME",
    help: "name of the new cluster, never used before",
  },
  {
    name: "address",
    value: "HOST:PORT",
    help: "new Raft address of the member in this group (the old one)",
    repeats: true,
  },
  {
    name: "as-group",
    value: "N",
    help: "new number of the group; 1 if the directory has lost group 1",
  },
  {
    name: "other",
    value: "DIR",
    help: "data directory of another surviving member; repeat for each",
    repeats: true,
  },
  SKIP_REVISIONS,
  YES,
  JSON_FORM,
];

/** `kv verify-backup`: checks all data in a backup. */
export const VERIFY_BACKUP: Command = toolCommand("verify-backup", {
  takes: "FILE",
  help: "check all data in a backup",
  flags: [JSON_FORM],
  examples: ["kv.backup"],
});

/** The commands for data directories. */
export const TOOLS: Commands = {
  inspect: toolCommand("inspect", {
    takes: "DIR",
    help: "print the groups and files in a data directory",
    flags: [JSON_FORM],
    examples: ["data/member-1"],
  }),
  verify: toolCommand("verify", {
    takes: "DIR",
    help: "check all files in a data directory",
    flags: [JSON_FORM],
    examples: ["data/member-1"],
  }),
  repair: toolCommand("repair", {
    takes: "DIR",
    help: "drop damaged data and the log after it",
    flags: [YES, JSON_FORM],
    examples: ["data/member-1", "data/member-1 --yes"],
  }),
  "force-new-cluster": toolCommand("force-new-cluster", {
    takes: "DIR",
    help: "create a new cluster from the only survivor",
    flags: FORCE,
    examples: ["data/member-3 --group 1 --id 4 --deployment kv-2"],
  }),
};

/** Describes a command of `deno task balsa`. */
function toolCommand(
  name: string,
  about: Omit<Command, "notes" | "run">,
): Command {
  return {
    ...about,
    notes:
      "Exit codes: 0 success and no damage; 1 damage or failure; 2 wrong arguments;\n3 refused, nothing was changed (also without --yes).",
    run: async ({ io, words }) => {
      refuseDifferentIds(words);
      const { runTool } = await import("@balsa/raft/tools");
      return await runTool([name, ...words], {
        out: (line) => {
          io.out(line);
          return io.written();
        },
        err: (line) => io.err(line),
        bar: io.bar,
      });
    },
  };
}

/**
 * Checks that `--id` has the same value for all groups. A server has the same
 * id in all of its groups, so it could not start with different ids.
 *
 * @throws {ExitError} Code 2, if the values differ.
 */
function refuseDifferentIds(words: readonly string[]): void {
  const { values } = parseArgs({
    args: [...words],
    options: { id: { type: "string", multiple: true } },
    strict: false,
  });
  const ids = new Set([values.id ?? []].flat());
  if (ids.size <= 1) return;
  throw usage(
    `Cannot use --id: it is ${
      [...ids].join(" and ")
    }, expected the same id for all groups`,
  );
}

/**
 * Runs `work` with a signal that aborts when the user interrupts the process or
 * closes its terminal. So `work` can remove its incomplete files.
 */
async function untilInterrupted<T>(
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const stop = () =>
    controller.abort(new Error("Cannot finish: the command was interrupted"));
  const names = ["SIGHUP", "SIGINT", "SIGTERM"] as const;
  // A terminal that closes can send SIGHUP twice.
  process.on("SIGHUP", stop);
  for (const name of names.slice(1)) process.once(name, stop);
  try {
    return await work(controller.signal);
  } catch (error) {
    controller.signal.throwIfAborted();
    throw error;
  } finally {
    for (const name of names) process.off(name, stop);
  }
}

/** Runs a tool. Turns its errors into an `ExitError`. */
async function attempt<T>(run: () => Promise<T>): Promise<T> {
  try {
    return await run();
  } catch (error) {
    if (error instanceof RangeError) throw usage(error.message);
    const { isRaftError } = await import("@balsa/raft");
    const { ToolError } = await import("@balsa/raft/tools");
    const code = error instanceof ToolError ? EXIT.data : EXIT.failed;
    const reason = messageOf(error);
    // Errors of the system name only the file.
    const message = reason.startsWith("Cannot ")
      ? reason
      : `Cannot use a file: ${reason}`;
    const json = isRaftError(error)
      ? JSON.stringify({ error: { code: error.code, message } })
      : undefined;
    throw new ExitError(code, message, error, json);
  }
}
