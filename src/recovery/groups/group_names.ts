/**
 * Reads the names of a catalog's groups from stored data. The tools must work on
 * damaged data too, so a catalog that cannot be read only leaves groups unnamed.
 *
 * @module
 */
import { rescue } from "../../catalog/list/changes.ts";
import {
  CATALOG_GROUP,
  type CatalogEntry,
  isEnding,
  isFinal,
  isPermanent,
  ISSUED_ABOVE,
  numberOf,
  ownerOf,
} from "../../catalog/list/entries.ts";
import { Entries } from "../../catalog/list/view.ts";
import { readFirstGroup } from "../../codec/backup_set.ts";
import { TOMBSTONE_GROUP } from "../../codec/host_records.ts";
import { SnapshotFrameReader } from "../../codec/snapshot_frames.ts";
import { isRaftError, messageOf } from "../../contracts/errors.ts";
import type { Entry, GroupId } from "../../core/types.ts";
import { KvMachine } from "../../machines/kv/machine.ts";
import { CommandCodec, decodeEntry } from "../../rsm/command_codec.ts";
import { MachineRunner } from "../../rsm/machine_runner.ts";
import { MIN_SKIP } from "../../codec/recovery_term.ts";
import {
  readSessions,
  type SessionSection,
} from "../../rsm/session_snapshot.ts";
import { describeGroups, type NamedGroup } from "../../util/describe_groups.ts";
import { NUMBER_PREFIX, parseSelector } from "../../util/group_selector.ts";
import { isObject } from "../../util/is_object.ts";
import type { GroupSource } from "./copy_group.ts";
import {
  type CheckedBackup,
  readFile,
  readMachineBytes,
  verifyBackup,
} from "../restore/restore.ts";
import { type Source, streamEntries } from "./source.ts";

/** The largest backup that is loaded only to find out whether it has a catalog. */
const MAX_PROBED_BYTES = 16 * 1024 * 1024;

/** Returns true if a group number is in the range that a catalog issues. */
export function isIssued(group: GroupId): boolean {
  return group > ISSUED_ABOVE && group !== TOMBSTONE_GROUP;
}

/** Returns true for a catalog's own group and for its named groups. */
export function belongsToCatalog(group: GroupId): boolean {
  return group === CATALOG_GROUP || isIssued(group);
}

/** The groups in a storage or a backup, and their names in its catalog. */
export class GroupNames {
  /** Why the catalog cannot be read. Its unlisted groups are then unknown. */
  problem: string | undefined;
  readonly #groups: readonly GroupId[];
  readonly #names = new Map<GroupId, string>();
  readonly #entries: Entries;
  /**
   * The groups that the catalog neither serves nor has ended, because its log ends
   * early, with the names in their own data. One without name or state has never served.
   */
  readonly #strays = new Map<GroupId, string | undefined>();

  private constructor(groups: readonly GroupId[], catalog: KvMachine) {
    this.#groups = groups;
    this.#entries = new Entries(catalog);
    for (const entry of this.#entries.all.values()) {
      if (isPermanent(entry)) this.#names.set(entry.group, entry.name);
    }
  }

  static ofStorage(
    { opened, storage }: Pick<Source, "opened" | "storage">,
  ): Promise<GroupNames> {
    return this.ofLogs(opened.groups.map((stored) => ({ storage, stored })));
  }

  /**
   * Reads the names by applying the catalog's whole log, including entries
   * after the stored commit index, because that index may lag.
   *
   * @param groups All known groups, including those without a log.
   */
  static async ofLogs(
    logs: readonly GroupSource[],
    groups = logs.map(({ stored }) => stored.group),
  ): Promise<GroupNames> {
    // An application's subclass may have raised the `commandVersion`.
    const commandVersion = Number.MAX_SAFE_INTEGER;
    const catalog = Object.assign(new KvMachine(), { commandVersion });
    const log = logs.find(({ stored }) => stored.group === CATALOG_GROUP);
    // Without named groups, group 1 may not be a catalog, and may be too large
    // to load.
    if (!log || !groups.some(isIssued)) return new GroupNames(groups, catalog);
    const failure = await replay(log, catalog).catch((error) =>
      ignoreDamage(error) ?? error
    );
    const names = new GroupNames(groups, catalog);
    if (failure === undefined) await names.#findStrays(logs);
    else if (await hasNamedGroup(logs)) {
      // The names prove that group 1 is a catalog, and not another machine.
      if (isRaftError(failure, "unsupportedFormat")) throw failure;
      names.problem = messageOf(failure);
    }
    return names;
  }

  async #findStrays(logs: readonly GroupSource[]): Promise<void> {
    const ending = [...this.#entries.all.values()].filter(isEnding);
    const deleted = new Set(ending.map(numberOf));
    for (const log of logs) {
      const { group } = log.stored;
      const isKnown = this.#names.has(group) || deleted.has(group) ||
        isFinal(this.#entries.endReasonOf(group));
      if (isKnown || !isIssued(group)) continue;
      // Data whose name is damaged is still kept.
      const name = await readName(log).catch((error) => {
        if (isRaftError(error, "unsupportedFormat")) throw error;
        return ignoreDamage(error) ?? "";
      });
      this.#strays.set(group, name === null ? this.#guessName(group) : name);
    }
  }

  /** Names a group after the unfinished change that issued it, or by its number. */
  #guessName(group: GroupId): string {
    const entry = [...this.#entries.all.values()].find((one) =>
      group ===
      (one.stage === "requested" ? ISSUED_ABOVE + one.revision : numberOf(one))
    );
    return entry ? ownerOf(entry) : NUMBER_PREFIX + group;
  }

  static async ofBackup(backup: CheckedBackup): Promise<GroupNames> {
    const catalog = new KvMachine();
    const groups = backup.groups.map(({ group }) => group);
    // A partial backup may have no named groups, so also look for a catalog
    // in small backups that have none.
    const mayRead = groups.some(isIssued) || backup.bytes <= MAX_PROBED_BYTES;
    if (groups[0] === CATALOG_GROUP && mayRead) {
      await readFirstGroup(
        readFile(backup.file),
        async (reader) => catalog.restore(await readMachineBytes(reader)),
      ).catch((error) => {
        const isUnknown = isRaftError(error, "unsupportedFormat");
        if (isUnknown && backup.groups.some(({ name }) => name)) throw error;
      });
    }
    return new GroupNames(groups, catalog);
  }

  /** False if group 1 is not a catalog, is unreadable, or has never changed. */
  get #hasCatalog(): boolean {
    return this.#entries.revision > 0 || this.#strays.size > 0;
  }

  /** Returns true for the catalog's own group. */
  isCatalog(group: GroupId): boolean {
    return group === CATALOG_GROUP && this.#hasCatalog;
  }

  /**
   * Returns how many revisions a recovery must skip in a group. A catalog derives
   * group numbers from its revisions, so it must skip past all stored groups, even
   * if its log has lost the skip of an earlier recovery.
   */
  countSkip(group: GroupId, wanted: number): number {
    if (!this.isCatalog(group)) return wanted;
    const last = this.#groups.filter(isIssued).reduce(
      (a, b) => Math.max(a, b),
      0,
    );
    const lost = Math.max(0, last - ISSUED_ABOVE - this.#entries.revision);
    return Math.max(wanted, lost + MIN_SKIP);
  }

  /** Returns the number of a group, and its name if it has one. */
  identify(group: GroupId): NamedGroup {
    const name = this.#names.get(group);
    return name === undefined ? { group } : { group, name };
  }

  /** Returns true if the catalog has deleted the group, or has not activated it. */
  isInactive(group: GroupId): boolean {
    return isIssued(group) && this.#hasCatalog && !this.#names.has(group);
  }

  /** Returns the entry of a group that the catalog serves, or lists as unclaimed. */
  entryOf(group: GroupId): CatalogEntry | undefined {
    const name = this.#names.get(group);
    return name === undefined ? undefined : this.#entries.all.get(name);
  }

  /** Returns true for a group that the catalog neither lists nor has ended. */
  isStray(group: GroupId): boolean {
    return this.#strays.has(group);
  }

  /** Returns true for an unlisted group that has stored neither its name nor state. */
  hasNeverServed(group: GroupId): boolean {
    return this.#strays.has(group) && this.#strays.get(group) === undefined;
  }

  /** Returns the groups that may have served, but that the catalog does not list. */
  unclaimed(): { group: GroupId; name: string }[] {
    return [...this.#strays].flatMap(([group, name]) =>
      name === undefined ? [] : { group, name }
    );
  }

  /**
   * Returns the entries that list the unclaimed groups in the catalog's log. A
   * recovery appends them, so that no call can bring such a name back empty.
   */
  rescueAfter({ index, term }: Pick<Entry, "index" | "term">): Entry[] {
    const codec = new CommandCodec(new KvMachine());
    const rescues = this.unclaimed().map(({ group, name }) =>
      rescue(group, name, this.#entries.all.get(name))
    );
    // A full catalog would refuse them. Its next leader checks the quota again.
    const makeRoom = { type: "setFull", isFull: false } as const;
    return (rescues.length > 0 ? [makeRoom, ...rescues] : []).map((
      command,
      at,
    ) => ({
      type: "command",
      term,
      index: index + 1 + at,
      data: codec.encode(command),
    }));
  }

  /** Returns a text such as `group 1` or `group "acme"`. */
  describe(group: GroupId): string {
    return describeGroups([this.identify(group)]);
  }

  /** Returns the groups that the catalog lists, but that are not in `present`. */
  listedExcept(present: readonly NamedGroup[]): NamedGroup[] {
    const excluded = new Set(present.map(({ group }) => group));
    return [...this.#names].map(([group, name]) => ({ group, name }))
      .filter(({ group }) => !excluded.has(group));
  }

  /**
   * Resolves a group's name or number, as an operator gave it, to its number.
   *
   * @throws {RangeError} If the data at `path` does not include that group.
   */
  resolve(selector: GroupId | string, path: string): GroupId {
    const hasCatalog = this.#groups.some(isIssued);
    const wanted = typeof selector === "string"
      ? parseSelector(selector, hasCatalog)
      : selector;
    const all = this.#groups.map((group) => this.identify(group));
    const found = all.find(({ group, name }) =>
      group === wanted || name === wanted
    );
    if (found !== undefined) return found.group;
    const shown = all.filter(({ group }) => group !== TOMBSTONE_GROUP);
    const contents = shown.length > 0 ? `, only ${describeGroups(shown)}` : "";
    const hint = hasCatalog
      ? `. To select a group by its number, use the form ${NUMBER_PREFIX}1`
      : "";
    throw new RangeError(
      `Cannot use "${path}": it has no group ${
        JSON.stringify(wanted)
      }${contents}${hint}`,
    );
  }
}

/** @throws {RangeError} If the backup does not include the selected group. */
export async function findInBackup(
  file: string,
  selector: string,
): Promise<GroupId> {
  const names = await GroupNames.ofBackup(await verifyBackup(file));
  return names.resolve(selector, file);
}

/** Ignores damaged data, but rethrows I/O errors, which say nothing about it. */
function ignoreDamage(error: unknown): undefined {
  if (isRaftError(error, "storageFailed")) throw error;
}

/** Returns true if a group has a name, or may have one in a later release's format. */
async function hasNamedGroup(logs: readonly GroupSource[]): Promise<boolean> {
  for (const log of logs.filter(({ stored }) => isIssued(stored.group))) {
    const isNamed = await readName(log).catch((error) =>
      ignoreDamage(error) ?? isRaftError(error, "unsupportedFormat")
    );
    if (isNamed) return true;
  }
  return false;
}

/**
 * Returns the name in a group's own data, see `NameEntry`. Returns `null` for state
 * without a name, which is how format 1 stored every group.
 */
async function readName(
  { storage, stored }: GroupSource,
): Promise<string | null | undefined> {
  const snapshot = await readSessionSection({ storage, stored });
  if (snapshot?.groupName !== undefined) return snapshot.groupName;
  let hasState = snapshot !== undefined;
  for await (const entry of streamEntries(storage, stored)) {
    if (entry.type !== "command") continue;
    const { command, control } = decodeEntry(entry.data);
    if (control?.type === "name") return control.name;
    // A machine's due command can precede the name.
    hasState ||= control === undefined && !isKvSetting(command);
  }
  return hasState ? null : undefined;
}

/** Returns true for a command that a `KvMachine` proposes before it has served. */
function isKvSetting(command: unknown): boolean {
  return isObject(command) &&
    (command.type === "setHistory" || command.type === "setFull");
}

/** Returns the library's own part of a group's snapshot, if it has a snapshot. */
export async function readSessionSection(
  { storage, stored }: GroupSource,
): Promise<SessionSection | undefined> {
  const snapshot = await storage.snapshotReader(stored.group);
  if (snapshot === undefined) return undefined;
  const frames = new SnapshotFrameReader(snapshot.chunks());
  return await readSessions(frames).finally(async () => {
    await frames.close();
    snapshot.release?.();
  });
}

async function replay(
  { storage, stored }: GroupSource,
  catalog: KvMachine,
): Promise<void> {
  const runner = new MachineRunner(catalog);
  await runner.open();
  const snapshot = await storage.snapshotReader(stored.group);
  try {
    if (snapshot) await runner.restore(snapshot.meta, snapshot.chunks());
  } finally {
    snapshot?.release?.();
  }
  const from = runner.appliedIndex + 1;
  for await (const entry of streamEntries(storage, stored, { from })) {
    await runner.apply([entry]);
  }
}
