/**
 * Models what a disk can contain after a power loss.
 *
 * - Flushed data is always there. Each unflushed sector of 512 bytes has any of
 *   its contents since the last flush, or a part of the newest and a part of an
 *   older one (a torn write). Sectors are independent.
 * - A file has any of the sizes that it had since its last flush.
 * - The disk has kept or lost each change of names since the last flush of the
 *   directory. It has kept a change only if it also kept all earlier changes of
 *   the same names. Changes of different names are independent.
 * - If the disk has lost the name of a file, the file is lost, even if its data
 *   was flushed.
 *
 * @module
 */
import { Alternatives, applyData, type PossibleFile } from "./alternatives.ts";
import {
  type DiskEvent,
  type FileId,
  FOLDER,
  type Image,
  type LiveDisk,
  type Marks,
  type NameChange,
} from "./recorder.ts";
import type { Random } from "../random.ts";

interface PendingNames {
  readonly index: number;
  readonly folder: string;
  readonly changes: readonly NameChange[];
}

/** All possible contents of a disk after some events. */
export class PossibleDisks {
  readonly #names = new Map<string, FileId>();
  #pendingNames: PendingNames[] = [];
  readonly #files = new Map<FileId, PossibleFile>();
  #count = 0;
  #marks: Marks = { submitted: 0, acked: 0, backgroundStep: undefined };

  /**
   * Creates the model of a disk on which `image` is durable. The files get the
   * same numbers as in {@linkcode Recorder}.
   */
  constructor(image: Image) {
    let file = FOLDER;
    for (const path of image.folders) this.#names.set(path, FOLDER);
    for (const [path, durable] of image.files) {
      this.#names.set(path, ++file);
      this.#files.set(file, { durable, pending: [] });
    }
  }

  /** The progress of the run so far. */
  get marks(): Marks {
    return this.#marks;
  }

  add(event: DiskEvent): void {
    const index = this.#count++;
    switch (event.type) {
      case "names":
        this.#pendingNames.push({ ...event, index });
        return;
      case "write":
      case "truncate":
        this.#file(event.file).pending.push({ ...event, index });
        return;
      case "sync":
        this.#sync(event.file, event.from);
        return;
      case "syncDirectory":
        this.#syncNames(event.folder, event.from);
        return;
      case "mark":
        this.#marks = event;
        return;
    }
  }

  /**
   * Yields the possible disks. If there are more than `limit`, yields a random
   * selection that includes the oldest and the newest one.
   */
  *images(limit: number, random: Random): Generator<Image> {
    const all = this.#nameSets().map((names) => this.#alternatives(names));
    const total = all.reduce((sum, { count }) => sum + count, 0);
    if (total <= limit) {
      for (const alternatives of all) yield* alternatives.all(random);
      return;
    }
    const [oldest, newest] = [all[0], all.at(-1)];
    if (oldest !== undefined) yield oldest.oldest();
    if (newest !== undefined) yield newest.newest();
    for (let i = 2; i < limit; i++) {
      const alternatives = all[random.below(all.length)];
      if (alternatives !== undefined) yield alternatives.any(random);
    }
  }

  /** Returns a random possible disk. */
  any(random: Random): Image {
    const names = new Map(this.#names);
    /**
     * Paths with a change that is not applied. Later changes of these paths are
     * not applied either.
     */
    const lost = new Set<string>();
    const chance = random.next();
    for (const { changes } of this.#pendingNames) {
      const isPossible = changes.every(([path]) => !lost.has(path));
      if (isPossible && random.chance(chance)) applyNames(names, changes);
      else for (const [path] of changes) lost.add(path);
    }
    return this.#alternatives(reachable(names)).any(random);
  }

  /** Returns the disk with only the flushed data. */
  least(): Image {
    return this.#alternatives(reachable(new Map(this.#names))).oldest();
  }

  /** Returns the disk that a new process sees if the machine did not crash. */
  live(): LiveDisk {
    const names = this.#nameSets().at(-1) ?? new Map<string, FileId>();
    const ids = new Map([...names].filter(([, file]) => file !== FOLDER));
    const image = this.#alternatives(names).newest();
    const lastFile = Math.max(FOLDER, ...this.#files.keys(), ...ids.values());
    return { ...image, ids, lastFile, eventCount: this.#count };
  }

  /** Returns an independent copy, to which other events can be added. */
  fork(): PossibleDisks {
    const other = new PossibleDisks({ files: new Map(), folders: new Set() });
    for (const [path, file] of this.#names) other.#names.set(path, file);
    other.#pendingNames = [...this.#pendingNames];
    for (const [id, { durable, pending }] of this.#files) {
      other.#files.set(id, {
        durable,
        pending: pending.map((data) => ({ ...data })),
      });
    }
    other.#count = this.#count;
    return other;
  }

  #file(id: FileId): PossibleFile {
    let file = this.#files.get(id);
    if (file === undefined) {
      file = { durable: new Uint8Array(0), pending: [] };
      this.#files.set(id, file);
    }
    return file;
  }

  #sync(id: FileId, from: number): void {
    const file = this.#file(id);
    for (const data of file.pending) {
      if (data.index < from) file.durable = applyData(file.durable, data);
    }
    file.pending = file.pending.filter(({ index }) => index >= from);
  }

  #syncNames(folder: string, from: number): void {
    const isDue = (it: PendingNames) => it.folder === folder && it.index < from;
    for (const { changes } of this.#pendingNames.filter(isDue)) {
      applyNames(this.#names, changes);
    }
    this.#pendingNames = this.#pendingNames.filter((it) => !isDue(it));
  }

  /**
   * Returns all sets of file names that the disk may contain, from the oldest
   * to the newest.
   */
  #nameSets(): Map<string, FileId>[] {
    let kept: PendingNames[][] = [[]];
    for (const change of this.#pendingNames) {
      const paths = new Set(change.changes.map(([path]) => path));
      const needed = this.#pendingNames.filter((other) =>
        other.index < change.index &&
        other.changes.some(([path]) => paths.has(path))
      );
      const possible = kept.filter((set) =>
        needed.every((other) => set.includes(other))
      );
      kept = [...kept, ...possible.map((set) => [...set, change])];
    }
    return kept.map((set) => {
      const names = new Map(this.#names);
      for (const { changes } of set) applyNames(names, changes);
      return reachable(names);
    });
  }

  #alternatives(names: ReadonlyMap<string, FileId>): Alternatives {
    return new Alternatives(names, (id) => this.#file(id));
  }
}

function applyNames(
  names: Map<string, FileId>,
  changes: readonly NameChange[],
): void {
  for (const [path, to] of changes) {
    if (names.get(path) === FOLDER) removeBelow(names, path);
    if (to === undefined) names.delete(path);
    else names.set(path, to);
  }
}

/** Removes all names in a directory that was removed or created again. */
function removeBelow(names: Map<string, FileId>, folder: string): void {
  for (const name of names.keys()) {
    if (name.startsWith(`${folder}/`)) names.delete(name);
  }
}

/** Returns only the names whose directories exist. */
function reachable(names: Map<string, FileId>): Map<string, FileId> {
  const isThere = (path: string): boolean => {
    const end = path.lastIndexOf("/");
    if (end <= 0) return true;
    const folder = path.slice(0, end);
    return names.get(folder) === FOLDER && isThere(folder);
  };
  return new Map([...names].filter(([path]) => isThere(path)));
}
