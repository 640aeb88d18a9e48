/**
 * The commands for backups.
 *
 * @module
 */
import fs from "node:fs";
import process from "node:process";
import type { MemberAddress } from "../core/types.ts";
import { databaseStorage } from "../recovery/database_file.ts";
import { exportSqlite } from "../recovery/export_sqlite.ts";
import { fetchBackup } from "../recovery/fetch_backup.ts";
import { rememberOwner } from "../recovery/file_owner.ts";
import { findInBackup, GroupNames } from "../recovery/group_names.ts";
import {
  type CheckedBackup,
  restore,
  verifyBackup,
} from "../recovery/restore.ts";
import { ToolError } from "../recovery/tool_error.ts";
import { describeGroups, type NamedGroup } from "../util/describe_groups.ts";
import { formatBytes } from "../util/format_bytes.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError, usage } from "./exit.ts";
import { withBar } from "./output.ts";

/** `backup FILE` */
export async function runBackup(call: Invocation): Promise<CliExitCode> {
  const { args: [file = ""], io, servers } = call;
  if (file === "-") {
    throw usage(
      "Cannot back up to standard output: expected a file, because the backup must be verified before use",
    );
  }
  // Check the token with a small request first, because the errors of
  // `fetchBackup` contain no advice.
  const check = await servers.call("/explain");
  if (!check.ok) return await call.fail(check);
  await check.arrayBuffer();
  const consistency = call.flags.get("consistency");
  const query = consistency === undefined ? "" : `?consistency=${consistency}`;
  const url = await servers.resolveUrl(`/backup${query}`);
  const { headers, tls } = servers;
  const checked = await untilInterrupted((signal) =>
    withBar(
      io,
      { what: "backup" },
      (progress) =>
        fetchBackup({ url, headers, ...tls, file, progress, signal }),
    )
  );
  const { bytes, groups, manifest } = checked;
  const extent = groups.length === 1
    ? `up to entry ${manifest.index}`
    : `all ${groups.length} groups`;
  call.print(checked, [
    `wrote and verified ${file}: ${
      formatBytes(bytes)
    } of "${manifest.deployment}", ${extent}`,
  ]);
  return EXIT.ok;
}

/** `verify-backup FILE` */
export async function runVerifyBackup(call: Invocation): Promise<CliExitCode> {
  const { args: [file = ""], io } = call;
  const checked = await withBar(
    io,
    { what: "verify", total: fileSize(file) },
    (progress) => verifyBackup(file, progress),
  );
  const named = await addNames(checked);
  call.print(named, describeBackup(named));
  return EXIT.ok;
}

interface NamedBackup extends CheckedBackup {
  readonly groups: readonly (CheckedBackup["manifest"] & NamedGroup)[];
  /** The groups that its catalog lists, but that it lacks. */
  readonly missing: readonly NamedGroup[];
}

async function addNames(checked: CheckedBackup): Promise<NamedBackup> {
  const names = await GroupNames.ofBackup(checked);
  const groups = checked.groups
    .map((one) => ({ ...one, ...names.identify(one.group) }));
  return { ...checked, groups, missing: names.listedExcept(groups) };
}

function* describeBackup(backup: NamedBackup): Generator<string> {
  const { file, groups, manifest, missing, bytes, digest } = backup;
  for (const { deployment, group, index, name, term } of groups) {
    if (name !== undefined) continue;
    yield `${file}: deployment "${deployment}", group ${group}, entries up to ${index} of term ${term}`;
  }
  const named = groups.filter(({ name }) => name !== undefined);
  if (named.length > 0) yield `  with the named ${describeGroups(named)}`;
  const { conf, takenAtMs } = manifest;
  yield `  taken ${new Date(takenAtMs).toISOString()}, ${
    formatBytes(bytes)
  } of state, voters ${conf.voters.join(",")}`;
  yield `  sha-256 ${digest}`;
  if (missing.length === 0) return;
  const lacking = describeGroups(missing, Infinity);
  yield `warning: the backup lacks ${lacking}. To restore that data too, pass an earlier backup with --other`;
}

/** `export-sqlite BACKUP FILE` */
export async function runExportSqlite(call: Invocation): Promise<CliExitCode> {
  const { args: [backup = "", file = ""], io } = call;
  if (file === "-") {
    throw usage(
      "Cannot export to standard output: expected a file, because the backup must be verified before use",
    );
  }
  const selector = call.flags.get("group");
  const group = selector === undefined
    ? undefined
    : await findInBackup(backup, selector);
  const { bytes, manifest } = await untilInterrupted((signal) =>
    withBar(
      io,
      { what: "export", total: fileSize(backup) },
      (progress) => exportSqlite({ backup, file, group, progress, signal }),
    )
  );
  call.print({ file, bytes, manifest }, [
    `wrote ${file}: ${
      formatBytes(bytes)
    } of "${manifest.deployment}", up to entry ${manifest.index}`,
  ]);
  return EXIT.ok;
}

/** `restore FILE` */
export async function runRestore(call: Invocation): Promise<CliExitCode> {
  const { args: [file = ""], flags, io } = call;
  const members = newMembers(call);
  const { address, id } = ownMember(call, members);
  const path = call.required("data");
  const kind = flags.get("storage") ?? "wal";
  const options = {
    file,
    others: call.all("other"),
    ...kind === "sqlite" || kind === "deno-kv"
      ? { storage: databaseStorage(kind, path) }
      : { directory: path },
    deployment: call.required("deployment"),
    group: call.number("as-group"),
    id,
    members,
    sameDeployment: flags.has("same-deployment"),
    skipRevisions: call.number("skip-revisions"),
  };
  const giveToOwner = rememberOwner(path);
  let hasBegun = false;
  const outcome = await withBar(
    io,
    { what: "restore", total: fileSize(file) },
    (showProgress) =>
      restore({
        ...options,
        progress(bytes) {
          // After an interruption, the next attempt must find the right owner.
          if (!hasBegun) giveToOwner();
          hasBegun = true;
          showProgress?.(bytes);
        },
      }),
  );
  giveToOwner();
  if (outcome.isRepeated) {
    throw new ToolError(
      `Cannot restore: "${path}" was already restored from this backup, and may have accepted writes since then. Start its member. To restore with other options, move the data aside and choose a deployment name that has never been used`,
    );
  }
  const named = await addNames(outcome);
  call.print({ ...outcome, ...named, directory: path }, [
    ...describeBackup(named),
    `restored to ${path}, a ${kind} storage, for member ${id} at ${address}, voters ${
      outcome.conf.voters.join(",")
    }`,
    `start every server with deployment "${options.deployment}" and the join option, so that a wrong path cannot bootstrap an empty cluster`,
  ]);
  return EXIT.ok;
}

/** Returns the members of the restored cluster. */
function newMembers(call: Invocation): MemberAddress[] {
  const list = call.flags.get("members");
  if (list === undefined) {
    return [{ id: call.number("id") ?? 1, address: call.required("address") }];
  }
  // These are the ids that `startMember` chooses for a list of addresses.
  const members = list.split(",").sort().map((item, at) => {
    const [address = "", id = at + 1] = item.split("=").reverse();
    return { id: Number(id), address };
  });
  if (new Set(members.map(({ address }) => address)).size < members.length) {
    throw usage(
      `Cannot use --members: it is "${list}", expected each address once`,
    );
  }
  return members;
}

/** Returns the member that `--address` and `--id` name. */
function ownMember(
  call: Invocation,
  members: readonly MemberAddress[],
): MemberAddress {
  const id = call.number("id");
  const address = id === undefined
    ? call.required("address")
    : call.flags.get("address");
  const own = members.find((member) =>
    member.id === (id ?? member.id) &&
    member.address === (address ?? member.address)
  );
  if (own !== undefined) return own;
  const named = [id, address].filter((part) => part !== undefined).join("=");
  throw usage(
    `Cannot find the member ${named} in --members: it has ${
      members.map(({ address, id }) => `${id}=${address}`).join(", ")
    }`,
  );
}

/**
 * Runs `work` with a signal that aborts when the user interrupts the process or
 * closes its terminal, so that `work` can remove its incomplete files. A second
 * interruption ends the process.
 */
async function untilInterrupted<T>(
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const controller = new AbortController();
  const message = "Cannot finish: the command was interrupted";
  const stop = () => controller.abort(new ExitError(EXIT.failed, message));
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

function fileSize(file: string): number | undefined {
  return fs.statSync(file, { throwIfNoEntry: false })?.size;
}
