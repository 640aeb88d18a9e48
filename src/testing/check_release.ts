/**
 * Runs a member's check of a new release on a backup.
 *
 * @module
 */
import * as z from "zod/mini";
import { readBackup } from "../codec/backup_set.ts";
import { callback, parseOptions, wholeNumber } from "../codec/options.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import { DEFAULT_CONFIG } from "../core/config.ts";
import { MachineRunner } from "../rsm/machine_runner.ts";
import { incompatibleError } from "../rsm/versions.ts";
import { BACKUP } from "./backups.ts";

const ACTION = "Cannot check the release";

const ARGUMENTS = z.object({
  newMachine: callback(),
  backup: BACKUP,
});

const OPTIONS = z.strictObject({
  filter: z.optional(callback<(group: number) => boolean>()),
  maxEntryBytes: z._default(wholeNumber(), DEFAULT_CONFIG.maxEntryBytes),
});

/**
 * Checks a release against all rows, fields and timers of a backup, as a member
 * does before it becomes ready. Run it in CI to catch a bad migration or schema
 * before you deploy it. Unlike a member, it also checks an unchanged release,
 * and it does not check that the state stays within a quota.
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
     * Selects the groups that run this machine. For a catalog, which is itself
     * group 1, pass `(group) => group > 1`. Default: all groups.
     */
    readonly filter?: ((group: number) => boolean) | undefined;
    /**
     * Your members' `limits.maxEntryBytes`.
     *
     * @default {8 MiB}
     */
    readonly maxEntryBytes?: number | undefined;
  } = {},
): Promise<void> {
  parseOptions(ACTION, ARGUMENTS, { newMachine, backup });
  const { filter = () => true, maxEntryBytes } = parseOptions(
    ACTION,
    OPTIONS,
    options,
  );
  const { groups } = await readBackup(backup, async (reader) => {
    const { manifest } = reader;
    if (!filter(manifest.group)) {
      for await (const _ of reader.chunks());
      return;
    }
    const machine = newMachine() as ExtendedMachine<
      unknown,
      unknown,
      unknown,
      unknown
    >;
    const runner = new MachineRunner(machine);
    if (runner.internals.checkRelease === undefined) {
      throw new TypeError(`${ACTION}: expected a machine of defineMachine()`);
    }
    await runner.restore(manifest, reader.chunks());
    runner.internals.checkRelease(maxEntryBytes, true);
    do runner.checkRelease(maxEntryBytes); while (
      runner.internals.isScanning?.()
    );
    const error = incompatibleError(
      `serve group ${manifest.group}`,
      runner.versions,
    );
    if (error !== undefined) throw error;
  });
  const found = groups.map((manifest) => manifest.group);
  if (found.some(filter)) return;
  throw new RangeError(
    `${ACTION}: the filter selects no group, expected one of ${
      found.join(", ")
    }`,
  );
}
