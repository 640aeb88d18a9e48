/**
 * Enumerates the possible contents of the files on a disk, for a given set of
 * file names.
 *
 * @module
 */
import { type FileId, FOLDER, type Image } from "./recorder.ts";
import type { Random } from "../random.ts";

/**
 * Size of a sector. After a crash, each sector independently has old, new or
 * torn content.
 */
const SECTOR_BYTES = 512;

/** An unflushed change of a file. */
export type PendingData =
  & {
    /** Position in the list of all events. */
    readonly index: number;
  }
  & (
    | {
      readonly type: "write";
      readonly position: number;
      readonly bytes: Uint8Array;
    }
    | { readonly type: "truncate"; readonly size: number }
  );

/** A file with its durable content and the later changes. */
export interface PossibleFile {
  durable: Uint8Array;
  pending: PendingData[];
}

/** The possible contents of a sector, the oldest first. */
interface Sector {
  readonly file: FileId;
  readonly at: number;
  readonly versions: readonly Uint8Array[];
}

/** The possible sizes of a file. */
interface Versions {
  readonly file: FileId;
  readonly durable: Uint8Array;
  /** At least one size, the oldest first. */
  readonly sizes: readonly number[];
}

/** Chooses the size of each file and the content of each sector. */
interface Choice {
  readonly size: (sizes: readonly number[]) => number;
  readonly sector: (sector: Sector) => Uint8Array;
}

/** All possible contents of the files on a disk, for given file names. */
export class Alternatives {
  readonly #names: ReadonlyMap<string, FileId>;
  readonly #files: Versions[] = [];
  readonly #sectors: Sector[] = [];
  /** Number of combinations, ignoring where exactly a sector is torn. */
  readonly count: number;

  /** Calls `fileOf` for each file that has a name. */
  constructor(
    names: ReadonlyMap<string, FileId>,
    fileOf: (id: FileId) => PossibleFile,
  ) {
    this.#names = names;
    let count = 1;
    for (const file of new Set(names.values())) {
      if (file === FOLDER) continue;
      const { durable, pending } = fileOf(file);
      const { sizes, sectors } = listVersions(durable, pending);
      this.#files.push({ file, durable, sizes });
      count *= sizes.length;
      for (const [at, versions] of sectors) {
        this.#sectors.push({ file, at, versions });
        count *= countVariants(versions);
      }
    }
    this.count = count;
  }

  /** Returns the disk without any unflushed changes. */
  oldest(): Image {
    return this.#build({
      size: (sizes) => sizes[0] ?? 0,
      sector: ({ versions }) => versionAt(versions, 0),
    });
  }

  /** Returns the disk with all unflushed changes. */
  newest(): Image {
    return this.#build({
      size: (sizes) => sizes.at(-1) ?? 0,
      sector: ({ versions }) => versionAt(versions, versions.length - 1),
    });
  }

  /** Returns one of the possible disks at random. */
  any(random: Random): Image {
    // Draw a probability per disk. With a fixed one, nearly all disks would
    // keep about the same share of their unflushed changes.
    const chance = random.next();
    const draw = (count: number) =>
      random.chance(chance) ? count - 1 : random.below(count);
    return this.#build({
      size: (sizes) => sizes[draw(sizes.length)] ?? 0,
      sector: ({ versions }) =>
        random.chance(0.3)
          ? torn(versions, random)
          : versionAt(versions, draw(versions.length)),
    });
  }

  /** Yields every combination. Torn sectors are cut at random positions. */
  *all(random: Random): Generator<Image> {
    for (let number = 0; number < this.count; number++) {
      let rest = number;
      const take = (count: number) => {
        const way = rest % count;
        rest = Math.floor(rest / count);
        return way;
      };
      yield this.#build({
        size: (sizes) => sizes[take(sizes.length)] ?? 0,
        sector: ({ versions }) => {
          const way = take(countVariants(versions));
          if (way < versions.length) return versionAt(versions, way);
          return torn(versions, random, way === versions.length);
        },
      });
    }
  }

  #build(choice: Choice): Image {
    const contents = new Map<FileId, Uint8Array>();
    for (const { file, durable, sizes } of this.#files) {
      const content = new Uint8Array(choice.size(sizes));
      content.set(durable.subarray(0, content.length));
      contents.set(file, content);
    }
    for (const sector of this.#sectors) {
      const bytes = choice.sector(sector);
      const content = contents.get(sector.file);
      if (content === undefined || content.length <= sector.at) continue;
      content.set(bytes.subarray(0, content.length - sector.at), sector.at);
    }
    const files = new Map<string, Uint8Array>();
    const folders = new Set<string>();
    for (const [path, file] of this.#names) {
      const content = contents.get(file);
      if (content === undefined) folders.add(path);
      else files.set(path, content);
    }
    return { files, folders };
  }
}

/** Returns the content of a file after a change. */
export function applyData(
  content: Uint8Array,
  data: PendingData,
): Uint8Array {
  if (data.type === "truncate") {
    const cut = new Uint8Array(data.size);
    cut.set(content.subarray(0, data.size));
    return cut;
  }
  const end = data.position + data.bytes.length;
  const next = new Uint8Array(Math.max(end, content.length));
  next.set(content);
  next.set(data.bytes, data.position);
  return next;
}

function listVersions(
  durable: Uint8Array,
  pending: readonly PendingData[],
): { sizes: number[]; sectors: Map<number, Uint8Array[]> } {
  let content = durable;
  const sizes = [content.length];
  const sectors = new Map<number, Uint8Array[]>();
  for (const data of pending) {
    const before = content;
    content = applyData(content, data);
    const [from, to] = data.type === "write"
      ? [data.position, data.position + data.bytes.length]
      : [data.size, before.length];
    const first = from - from % SECTOR_BYTES;
    for (let at = first; at < to; at += SECTOR_BYTES) {
      const known = sectors.get(at) ?? [readSector(before, at)];
      const next = readSector(content, at);
      if (!isSame(known.at(-1), next)) sectors.set(at, [...known, next]);
    }
    if (sizes.at(-1) !== content.length) sizes.push(content.length);
  }
  return { sizes, sectors };
}

function readSector(content: Uint8Array, at: number): Uint8Array {
  const sector = new Uint8Array(SECTOR_BYTES);
  sector.set(content.subarray(at, at + SECTOR_BYTES));
  return sector;
}

function isSame(one: Uint8Array | undefined, other: Uint8Array): boolean {
  return one !== undefined && one.every((byte, i) => byte === other[i]);
}

function versionAt(versions: readonly Uint8Array[], at: number): Uint8Array {
  return versions[at] ?? new Uint8Array(SECTOR_BYTES);
}

/**
 * Returns the number of possible contents of a sector: all versions and, if
 * there are several, two torn ones. A torn sector has either a new start or a
 * new end.
 */
function countVariants(versions: readonly Uint8Array[]): number {
  return versions.length > 1 ? versions.length + 2 : 1;
}

/**
 * Returns a torn sector: one end from the newest version, the rest from an
 * older one.
 */
function torn(
  versions: readonly Uint8Array[],
  random: Random,
  isHeadNew: boolean = random.chance(0.5),
): Uint8Array {
  const newest = versionAt(versions, versions.length - 1);
  if (versions.length < 2) return newest;
  const old = versionAt(versions, random.below(versions.length - 1));
  // Cut between the first and the last difference. At any other position, the
  // result would equal one of the two versions.
  const from = newest.findIndex((byte, i) => byte !== old[i]);
  const to = newest.findLastIndex((byte, i) => byte !== old[i]);
  const cut = from + 1 + random.below(Math.max(1, to - from));
  const result = (isHeadNew ? old : newest).slice();
  result.set((isHeadNew ? newest : old).subarray(0, cut));
  return result;
}
