/**
 * Runs a member's check of a new release on a backup.
 *
 * @module
 */
import * as z from "zod/mini";
import { CATALOG_GROUP } from "../catalog/list/entries.ts";
import { readGroupNumbers } from "../catalog/restore/group_backup.ts";
import type { BackupReader } from "../codec/backup_format.ts";
import { readBackup } from "../codec/backup_set.ts";
import { callback, parseOptions, wholeNumber } from "../codec/options.ts";
import { copyError, isRaftError, RaftError } from "../contracts/errors.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import { DEFAULT_CONFIG } from "../core/config.ts";
import { MachineRunner } from "../rsm/machine_runner.ts";
import { liftFence } from "../rsm/restore_group.ts";
import { incompatibleError } from "../rsm/versions.ts";
import { formatSelector } from "../util/group_selector.ts";
import { noop } from "../util/tasks.ts";
import { BACKUP } from "./backups.ts";

type GroupReader = Pick<BackupReader, "chunks" | "manifest">;

const ACTION = "Cannot check the release";
/**
 * The number of failed groups whose message the error includes. A bad release tends
 * to fail all groups for the same reason, so further groups get only their code.
 */
const MAX_EXPLAINED = 10;

const ARGUMENTS = z.object({
  newMachine: callback(),
  backup: BACKUP,
});

const OPTIONS = z.strictObject({
  filter: z.optional(
    callback<(group: number, name: string | undefined) => boolean>(),
  ),
  maxEntryBytes: z._default(wholeNumber(), DEFAULT_CONFIG.maxEntryBytes),
});

/**
 * Checks a release against all rows, fields and timers of a backup, as a member
 * does before it becomes ready. Run it in CI to catch a bad migration or schema
 * before you deploy it. Unlike a member, it also checks an unchanged release,
 * and it does not check that the state stays within a quota.
 *
 * In a catalog's backup, it checks the named groups one at a time, and names all
 * that fail.
 *
 * @param newMachine The result of `defineMachine`.
 * @param backup The backup's bytes, such as `createReadStream(path)`.
 * @throws {RaftError} `machineFailed` with all findings if the release rejects
 * stored data, `outdated` if the backup has a newer version, and
 * `corrupt` if it is damaged.
 */
export async function checkRelease(
  newMachine: () => unknown,
  backup: AsyncIterable<Uint8Array>,
  options: {
    /**
     * Selects the groups that run this machine. Default: the named groups of a
     * catalog's backup, and all groups of any other.
     */
    readonly filter?:
      | ((group: number, name: string | undefined) => boolean)
      | undefined;
    /**
     * Your members' `limits.maxEntryBytes`.
     *
     * @default {8 MiB}
     */
    readonly maxEntryBytes?: number | undefined;
  } = {},
): Promise<void> {
  parseOptions(ACTION, ARGUMENTS, { newMachine, backup });
  const { filter, maxEntryBytes } = parseOptions(ACTION, OPTIONS, options);
  const names = new Map<number, string>();
  const isSelected = (group: number) =>
    filter
      ? filter(group, names.get(group))
      : names.size === 0 || names.has(group);
  const failures = new Map<string, RaftError>();
  let checkedCount = 0;
  const { groups } = await readBackup(
    backup,
    (whole) =>
      readToEnd(whole, async (reader) => {
        const { manifest, manifest: { group } } = reader;
        const { chunks, section } = await liftFence(reader.chunks());
        if (group === CATALOG_GROUP && !section.hasEffects) {
          // Reading the names fails if group 1 is not a catalog.
          const listed = await readGroupNumbers({ chunks, manifest }).catch(
            noop,
          );
          for (const [name, number] of listed ?? []) names.set(number, name);
          if (names.size > 0) return;
        }
        if (!isSelected(group)) return;
        checkedCount++;
        const label = JSON.stringify(names.get(group) ?? group);
        try {
          const name = formatSelector(
            names.get(group) ?? group,
            names.size > 0,
          );
          await checkGroup(
            newMachine(),
            { chunks, manifest },
            { maxEntryBytes, name },
          );
        } catch (error) {
          if (!isRaftError(error)) throw error;
          failures.set(label, error);
        }
      }),
  );
  throwFailures(failures);
  if (checkedCount > 0) return;
  const found = groups.map((manifest) => manifest.group).join(", ");
  throw new RangeError(
    `${ACTION}: none of the backup's groups is selected (${found})`,
  );
}

/** Verifies all of a group's bytes, even if `visit` stops early or hides an error. */
async function readToEnd(
  reader: BackupReader,
  visit: (reader: GroupReader) => Promise<void>,
): Promise<void> {
  const source = reader.chunks();
  let next: ReturnType<typeof source.next> | undefined;
  async function* chunks() {
    await next; // Rethrows a read error that an earlier consumer caught.
    for (;;) {
      const { done, value } = await (next = source.next());
      if (done) return;
      yield value;
    }
  }
  await visit({ chunks, manifest: reader.manifest });
  for await (const _ of chunks());
}

async function checkGroup(
  machine: unknown,
  reader: GroupReader,
  { maxEntryBytes, name }: { maxEntryBytes: number; name: string },
): Promise<void> {
  const runner = new MachineRunner(
    machine as ExtendedMachine<unknown, unknown, unknown, unknown>,
  );
  const { defined } = runner.internals;
  if (defined === undefined) {
    throw new TypeError(
      `${ACTION}: the machine must come from defineMachine()`,
    );
  }
  defined.attach({
    groupName: () => name,
    historyId: () => runner.historyId,
    electionMs: Infinity,
    reviewProblems: noop,
    requestCheck: noop,
  });
  await runner.restore(reader.manifest, reader.chunks());
  defined.checkRelease(maxEntryBytes, true);
  do runner.checkRelease(maxEntryBytes); while (defined.isScanning());
  const error = incompatibleError("serve it", runner.versions);
  if (error?.code === "outdated") throw error;
  if (error !== undefined) throw copyError(error, { code: "machineFailed" });
}

/** @param failures The errors, keyed by each group's quoted name or its number. */
function throwFailures(failures: ReadonlyMap<string, RaftError>): void {
  const [cause] = failures.values();
  if (cause === undefined) return;
  const lines = [...failures].map(([label, { code, message }], at) =>
    `Group ${label}: ${at < MAX_EXPLAINED ? message : code}`
  );
  throw new RaftError(cause.code, lines.join("\n"), { cause });
}
