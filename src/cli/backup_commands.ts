/**
 * The commands for backups.
 *
 * @module
 */
import fs from "node:fs";
import process from "node:process";
import { splitList } from "../codec/kinds/list.ts";
import { moveGroupAmong } from "../admin/client/move/move_group.ts";
import { MAX_PART_BYTES, uploadSchema } from "../admin/schemas.ts";
import { uploadBackup } from "../admin/client/upload_backup.ts";
import { readFirstGroup } from "../codec/backup_set.ts";
import { isRaftError, messageOf } from "../contracts/errors.ts";
import type { MemberAddress } from "../core/types.ts";
import { databaseStorage } from "../recovery/files/database_file.ts";
import { exportSqlite } from "../recovery/backup/export_sqlite.ts";
import { fetchBackup } from "../recovery/backup/fetch_backup.ts";
import { rememberOwner } from "../recovery/files/file_owner.ts";
import {
  findInBackup,
  GroupNames,
  isIssued,
} from "../recovery/groups/group_names.ts";
import {
  type CheckedBackup,
  readFile,
  restore,
  verifyBackup,
} from "../recovery/restore/restore.ts";
import { REVIVAL_WARNING } from "../recovery/force/force_summary.ts";
import { ToolError } from "../recovery/tool_error.ts";
import { describeGroups, type NamedGroup } from "../util/describe_groups.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { quoteWords } from "../util/quote_words.ts";
import type { Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError, usage } from "./exit.ts";
import { progressBar, showProgress, withBar } from "./output.ts";
import { FLAG_NAMES, jsonPost, ResponseError } from "./servers.ts";

/** HTTP statuses that mean that a restore has certainly not taken effect. */
const REFUSAL_STATUSES = [400, 404, 409, 410, 422, 507];

const MOVE_FLAG_NAMES = {
  from: FLAG_NAMES,
  to: {
    ...FLAG_NAMES,
    url: "--to",
    credentials: "--to-token-file, or --cert",
    token: "--to-token-file, which defaults to the source's token",
  },
};

/** `backup FILE` */
export function runBackup(call: Invocation): Promise<CliExitCode> {
  return backUp(call, "", call.args[0] ?? "");
}

/** `groups backup NAME FILE` */
export function runGroupBackup(call: Invocation): Promise<CliExitCode> {
  const [name = "", file = ""] = call.args;
  return backUp(call, `/groups/${encodeURIComponent(name)}`, file);
}

async function backUp(
  call: Invocation,
  prefix: string,
  file: string,
): Promise<CliExitCode> {
  const { flags, io, servers } = call;
  const consistency = flags.get("consistency");
  refuseStandardOutput("back up", file);
  // Check the token with a small request first, because the errors of
  // `fetchBackup` name no flags, and all have the code `unreachable`.
  const check = await servers.call(`${prefix}/explain`);
  if (!check.ok) return await call.fail(check);
  await check.arrayBuffer();
  const query = consistency === undefined ? "" : `?consistency=${consistency}`;
  const address = await servers.resolveAddress(`${prefix}/backup${query}`);
  const checked = await untilInterrupted((signal) =>
    withBar(
      io,
      { what: "backup" },
      (progress) => fetchBackup({ ...address, file, progress, signal }),
    )
  );
  const { bytes, groups, manifest } = checked;
  const source = groups.length === 1
    ? describeSource(manifest)
    : `"${manifest.deployment}", all ${groups.length} groups`;
  call.print(checked, [
    `wrote and verified ${file}: ${formatBytes(bytes)} of ${source}`,
  ]);
  return EXIT.ok;
}

function refuseStandardOutput(action: string, file: string): void {
  if (file !== "-") return;
  throw usage(
    `Cannot ${action} to standard output: the backup must be verified before use. Pass the path of a file`,
  );
}

/** Omits group 1, which is the only group in most clusters. */
function describeSource(manifest: CheckedBackup["manifest"]): string {
  const group = manifest.group === 1 ? "" : `${describeGroups([manifest])} in `;
  return `${group}"${manifest.deployment}", up to entry ${manifest.index}`;
}

/** `groups restore NAME FILE` */
export async function runGroupRestore(call: Invocation): Promise<CliExitCode> {
  const { args: [name = "", file = ""], flags, io, servers } = call;
  const stats = fs.statSync(file);
  const { size: bytes } = stats;
  if (!stats.isFile() || bytes === 0) {
    throw usage(`Cannot restore "${file}": it is empty, or not a regular file`);
  }
  // A key derived from the file would ignore a deliberate second restore.
  const key = flags.get("idempotency-key") ?? crypto.randomUUID();
  const options = {
    bytes,
    from: flags.get("from"),
    timers: flags.get("timers"),
    replace: flags.has("replace"),
    force: flags.has("force"),
  };
  const route = `/groups/${encodeURIComponent(name)}/restore`;
  const begun = await servers.read(route, uploadSchema, jsonPost(options, key));
  servers.pin();
  let offset = 0;
  const send = (signal: AbortSignal) =>
    uploadBackup(begun, readFile(file), {
      send: (path, init) => servers.call(path, init),
      read: (response) => servers.parse(response, uploadSchema),
      progress(sentBytes) {
        offset = sentBytes;
        signal.throwIfAborted();
      },
    });
  const describe = () =>
    offset < bytes
      ? `upload ${progressBar(offset, bytes)}`
      : "checking the data and copying it to the other members";
  const group = await showProgress(io, describe, untilInterrupted(send)).catch(
    (error) => {
      const isRefused = error instanceof ResponseError &&
        (error.code === "groupMoving" && !error.isOutcomeUnknown ||
          REFUSAL_STATUSES.includes(error.status) &&
            error.code !== "noSuchUpload");
      if (isRefused || offset + MAX_PART_BYTES < bytes) throw error;
      throw new ExitError(
        EXIT.failed,
        `${
          messageOf(error)
        }. The restore may still finish. To retry it safely, add ${
          quoteWords([`--idempotency-key=${key}`])
        }`,
      );
    },
  );
  call.print({ name, group }, [`restored group ${name} from ${file}`]);
  return EXIT.ok;
}

/** `groups move NAME` */
export async function runGroupMove(call: Invocation): Promise<CliExitCode> {
  const { args: [name = ""], flags, io } = call;
  const [cancel, force] = [flags.has("cancel"), flags.has("force")];
  const lost = call.all("lost");
  const [source, destination] = [call.servers, call.destination];
  let text = "";
  const tried = new Set<string>();
  const move = async (
    signal: AbortSignal,
    failure?: unknown,
  ): Promise<string> => {
    const from = await source.resolveAddress("", { mayBeDown: true });
    const to = await destination.resolveAddress("", { mayBeDown: true });
    if (tried.has(`${from.url} ${to.url}`)) throw failure;
    tried.add(`${from.url} ${to.url}`);
    const steps = new Set<string>();
    const progress = (step: string) => steps.add(text = step);
    const options = { from, to, cancel, force, lost, progress, signal };
    const command = {
      endpoints: destination.endpoints,
      toTokenFile: call.toTokenFile,
      reader: call.reader,
      ...MOVE_FLAG_NAMES,
    };
    return await moveGroupAmong(name, options, command).catch((error) => {
      // If a host has died, continue with another one.
      if (isRaftError(error, "groupMoving") && !signal.aborted) {
        return move(signal, error);
      }
      // A retry that could not start must not hide that the move is unfinished.
      // Its first step only reads, so it has started once it reports a second.
      const hasEnded = isRaftError(error) && error.outcome === "notAppended" &&
        (steps.size > 1 || !error.retryable);
      throw hasEnded ? error : failure ?? error;
    });
  };
  const deployment = await showProgress(io, () => text, untilInterrupted(move));
  const canceled = [
    `group ${name} is not moving, and "${deployment}" serves it`,
    ...lost.map((one) =>
      `If "${one}" has a copy and is ever recovered, delete the group there before clients connect`
    ),
  ];
  call.print(
    { name, deployment },
    cancel ? canceled : [
      `moved group ${name} to "${deployment}"`,
      "Earlier backups of the source still contain it. If you restore the whole source from one, delete the group there before clients connect",
    ],
  );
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
  /** The groups that the backup's catalog lists, but that are missing. */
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
  const { conf, deployment, index, takenAtMs, term } = manifest;
  const title = `${file}: deployment "${deployment}"`;
  const contents = describeGroups(groups);
  yield* groups.length === 1
    ? [`${title}, ${contents}, entries up to ${index} of term ${term}`]
    : [`${title}, ${groups.length} groups`, `  ${contents}`];
  yield `  taken ${new Date(takenAtMs).toISOString()}, ${
    formatBytes(bytes)
  } of state, voters ${conf.voters.join(",")}`;
  yield `  sha-256 ${digest}`;
  if (missing.length === 0) return;
  const which = describeGroups(missing, Infinity);
  yield `warning: the backup does not include ${which}. To restore that data too, pass an earlier backup with --other`;
}

/** `export-sqlite BACKUP FILE` */
export async function runExportSqlite(call: Invocation): Promise<CliExitCode> {
  const { args: [backup = "", file = ""], io } = call;
  refuseStandardOutput("export", file);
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
    `wrote ${file}: ${formatBytes(bytes)} of ${describeSource(manifest)}`,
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
  if (!flags.has("as-group") && !flags.has("other")) {
    await refuseSingleNamedGroup(file);
  }
  const restoreOwner = rememberOwner(path);
  let hasBegun = false;
  const outcome = await withBar(
    io,
    { what: "restore", total: fileSize(file) },
    (showProgress) =>
      restore({
        ...options,
        progress(bytes) {
          // Change the owner early. After an interruption, the next attempt
          // takes the owner from the files that this attempt has created.
          if (!hasBegun) restoreOwner();
          hasBegun = true;
          showProgress?.(bytes);
        },
      }),
  );
  restoreOwner();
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
    ...named.groups.some(({ name }) => name) ? [REVIVAL_WARNING] : [],
    `start every server with deployment "${options.deployment}" and the join option, so that a wrong path cannot bootstrap an empty cluster`,
  ]);
  return EXIT.ok;
}

/**
 * Refuses the backup of a single named group. The new storage would have no
 * catalog that lists the group, so the host would refuse to start.
 */
async function refuseSingleNamedGroup(file: string): Promise<void> {
  // Ignore an unreadable file here, because the restore reports it.
  const isNamedGroup = await readFirstGroup(
    readFile(file),
    ({ manifest }) => Promise.resolve(isIssued(manifest.group)),
  ).catch(() => false);
  if (!isNamedGroup || (await verifyBackup(file)).groups.length > 1) return;
  throw new ToolError(
    `Cannot restore "${file}": it contains one named group without its catalog. Restore it into a running cluster with \`balsa groups restore\`, or give it a number with --as-group`,
  );
}

/** Returns the members of the restored cluster. */
function newMembers(call: Invocation): MemberAddress[] {
  const list = call.flags.get("members");
  if (list === undefined) {
    return [{ id: call.number("id") ?? 1, address: call.required("address") }];
  }
  // These are the ids that `startMember` chooses for a list of addresses.
  const members = splitList(list).sort().map((item, at) => {
    const [address = "", id = at + 1] = item.split("=").reverse();
    return { id: Number(id), address };
  });
  if (new Set(members.map(({ address }) => address)).size < members.length) {
    throw usage(
      `Cannot use --members: "${list}" lists an address more than once`,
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
    // An unfinished move explains what the interruption has left behind.
    if (!isRaftError(error, "groupMoving")) controller.signal.throwIfAborted();
    throw error;
  } finally {
    for (const name of names) process.off(name, stop);
  }
}

function fileSize(file: string): number | undefined {
  return fs.statSync(file, { throwIfNoEntry: false })?.size;
}
