/**
 * Runs a member's check of a new release on a backup.
 *
 * @module
 */
import * as z from "zod/mini";
import { readBackup } from "../codec/backup_set.ts";
import { parseOptions, wholeNumber } from "../codec/options.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import { DEFAULT_CONFIG } from "../core/config.ts";
import { MachineRunner } from "../rsm/machine_runner.ts";
import { unfitError } from "../rsm/versions.ts";

const ACTION = "Cannot check the release";

const OPTIONS = z.strictObject({
  group: z.optional(wholeNumber()),
  maxEntryBytes: z._default(wholeNumber(), DEFAULT_CONFIG.maxEntryBytes),
});

/**
 * Checks a release against all rows, fields and timers of a backup, as a member
 * does before it becomes ready. Run it in CI to catch a bad migration or schema
 * before you deploy it.
 *
 * @param newMachine The result of `defineMachine`.
 * @param backup The backup's bytes, such as `createReadStream(path)`.
 * @throws {RaftError} `machineFailed` with the table, key and error if a member
 * would refuse the release, `outdated` if the backup has a newer version, and
 * `corrupt` if it is damaged.
 */
export async function checkRelease(
  newMachine: () => unknown,
  backup: AsyncIterable<Uint8Array>,
  options: {
    /** Selects one group, if the backup has several machines. Default: all. */
    readonly group?: number | undefined;
    /** Your members' `limits.maxEntryBytes`. Default: 8 MiB. */
    readonly maxEntryBytes?: number | undefined;
  } = {},
): Promise<void> {
  const { group, maxEntryBytes } = parseOptions(ACTION, OPTIONS, options);
  const { groups } = await readBackup(backup, async (reader) => {
    const { manifest } = reader;
    if (group !== undefined && group !== manifest.group) {
      for await (const _ of reader.chunks());
      return;
    }
    const machine = newMachine() as ExtendedMachine<
      unknown,
      unknown,
      unknown,
      unknown
    >;
    if (machine.checkRelease === undefined) {
      throw new TypeError(`${ACTION}: expected a machine of defineMachine()`);
    }
    const runner = new MachineRunner(machine);
    await runner.restore(manifest, reader.chunks());
    while (runner.versions?.checkedPercent !== undefined) {
      runner.checkRelease(maxEntryBytes);
    }
    const error = unfitError(`serve group ${manifest.group}`, runner.versions);
    if (error !== undefined) throw error;
  });
  const found = groups.map((manifest) => manifest.group);
  if (group === undefined || found.includes(group)) return;
  throw new RangeError(
    `${ACTION}: group is ${group}, expected one of ${found.join(", ")}`,
  );
}
