/**
 * The backup commands: `backup`, `verify-backup` and `restore`.
 *
 * @module
 */
import fs from "node:fs";
import process from "node:process";
import { fetchBackup } from "../fetch_backup.ts";
import { type CheckedBackup, restore, verifyBackup } from "../restore.ts";
import { addressOf, type Arguments, membersOf } from "./arguments.ts";
import {
  EXIT,
  type ExitCode,
  formatBytes,
  messageOf,
  type ToolIo,
  UsageError,
} from "./io.ts";
import { startBar } from "./progress.ts";

/** `backup URL FILE` */
export async function runBackup(
  args: Arguments,
  io: ToolIo,
): Promise<ExitCode> {
  const [address = "", file = ""] = args.positionals;
  const url = urlOf(address);
  if (file === "-") {
    throw new UsageError(
      `Cannot back up "${address}" to standard output: expected a file, because the backup must be verified before use`,
    );
  }
  if (args.has("stale")) url.searchParams.set("consistency", "stale");
  const token = readFlag(args, "token-file")?.trim().split(/\s*\n/, 1)[0];
  const options = {
    url,
    headers: token === undefined ? {} : { authorization: `Bearer ${token}` },
    ca: readFlag(args, "ca"),
    file,
  };
  const bar = startBar(io, "backup");
  const { signal, ignore } = interruption();
  try {
    const { progress } = bar;
    const checked = await fetchBackup({ ...options, progress, signal });
    bar.end();
    await tell(args, io, checked);
  } catch (error) {
    signal.throwIfAborted();
    throw error;
  } finally {
    ignore();
    bar.end();
  }
  return EXIT.ok;
}

/** `verify-backup FILE` */
export async function runVerifyBackup(
  args: Arguments,
  io: ToolIo,
): Promise<ExitCode> {
  const file = args.positionals[0] ?? "";
  const bar = startBar(io, "verify", sizeOf(file));
  try {
    const checked = await verifyBackup(file, bar.progress);
    bar.end();
    await tell(args, io, checked);
  } finally {
    bar.end();
  }
  return EXIT.ok;
}

/** `restore FILE --data DIR --deployment NAME --id N …` */
export async function runRestore(
  args: Arguments,
  io: ToolIo,
): Promise<ExitCode> {
  const file = args.positionals[0] ?? "";
  const id = args.requiredInteger("id");
  const list = args.text("members");
  const address = args.text("address");
  if ((list === undefined) === (address === undefined)) {
    throw new UsageError(
      "Cannot restore: expected either --address or --members",
    );
  }
  const members = list === undefined
    ? [{ id, address: addressOf("address", address ?? "") }]
    : membersOf("members", list);
  const bar = startBar(io, "restore", sizeOf(file));
  try {
    const outcome = await restore({
      file,
      directory: args.required("data"),
      deployment: args.required("deployment"),
      group: args.integer("group"),
      id,
      members,
      sameDeployment: args.has("same-deployment"),
      skipRevisions: args.integer("skip-revisions"),
      progress: bar.progress,
    });
    bar.end();
    if (args.has("json")) await io.out(JSON.stringify(outcome));
    else {
      for (const line of describeBackup(outcome)) await io.out(line);
      await io.out(
        `restored to ${outcome.directory}, storage id ${outcome.storageId}, voters ${
          outcome.conf.voters.join(",")
        }`,
      );
    }
  } finally {
    bar.end();
  }
  return EXIT.ok;
}

/**
 * Returns a signal that aborts when the user interrupts the process or closes
 * its terminal, so that the command can remove its files. A second interruption
 * ends the process.
 */
function interruption(): {
  readonly signal: AbortSignal;
  readonly ignore: () => void;
} {
  const controller = new AbortController();
  const stop = () => controller.abort(new Error("The command was interrupted"));
  const names = ["SIGHUP", "SIGINT", "SIGTERM"] as const;
  // A terminal that closes can send SIGHUP twice.
  process.on("SIGHUP", stop);
  for (const name of names.slice(1)) process.once(name, stop);
  return {
    signal: controller.signal,
    ignore: () => {
      for (const name of names) process.off(name, stop);
    },
  };
}

async function tell(
  args: Arguments,
  io: ToolIo,
  checked: CheckedBackup,
): Promise<void> {
  if (args.has("json")) return await io.out(JSON.stringify(checked));
  for (const line of describeBackup(checked)) await io.out(line);
}

function* describeBackup(checked: CheckedBackup): Generator<string> {
  const { file, groups, manifest, bytes, digest } = checked;
  for (const { deployment, group, index, term } of groups) {
    yield `${file}: deployment "${deployment}", group ${group}, entries up to ${index} of term ${term}`;
  }
  const { conf, takenAtMs } = manifest;
  yield `  taken ${new Date(takenAtMs).toISOString()}, ${
    formatBytes(bytes)
  } of state, voters ${conf.voters.join(",")}`;
  yield `  sha-256 ${digest}`;
}

/** Returns the content of the file that a flag names. */
function readFlag(args: Arguments, name: string): string | undefined {
  const file = args.text(name);
  if (file === undefined) return undefined;
  try {
    return fs.readFileSync(file, "utf8");
  } catch (error) {
    throw new UsageError(messageOf(`use --${name}`, error));
  }
}

function urlOf(text: string): URL {
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (url === undefined || !/^https?:$/.test(url.protocol)) {
    throw new UsageError(
      `Cannot back up "${text}": expected a URL such as http://127.0.0.1:8001`,
    );
  }
  if (url.pathname === "/") url.pathname = "/backup";
  return url;
}

function sizeOf(file: string): number | undefined {
  return fs.statSync(file, { throwIfNoEntry: false })?.size;
}
