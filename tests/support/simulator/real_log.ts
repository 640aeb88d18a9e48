/**
 * The production write-ahead log on simulated disks. The log uses the file
 * system of the crash tests, but in virtual time. After a power failure, the
 * disk has one of the states that a real disk might have (`possible_disks.ts`).
 *
 * @module
 */
import type {
  DiskContent,
  DiskContentParts,
} from "../../../src/simulator/platform/disk_content.ts";
import type { SimRandom } from "../../../src/simulator/mod.ts";
import { RaftError } from "../../../src/contracts/errors.ts";
import type { Storage } from "../../../src/contracts/storage.ts";
import type { DirectoryLock } from "../../../storage/node/lock.ts";
import { PossibleDisks } from "../crash/possible_disks.ts";
import { type DiskEvent, type Image, Recorder } from "../crash/recorder.ts";
import { CheckedLog, type WrittenCommand } from "./checked_log.ts";
import { OperationTracker } from "./operation_tracker.ts";
import { Random } from "../random.ts";

const DIRECTORY = "/log";
const EMPTY_DISK: Image = { files: new Map(), folders: new Set() };
const SEGMENT_BYTES = [1_000, 4_000, 16_000, 64_000];

/** Options of a log, which stay the same over all restarts. */
interface LogSetting {
  readonly options: {
    readonly segmentBytes: number;
    readonly retainSnapshots: number;
    readonly storageId: string;
  };
  /** All commands that were written to this disk or to one of its copies. */
  readonly commands: WrittenCommand[];
}

/** A disk with a production write-ahead log. */
export class LogContent implements DiskContent {
  readonly #parts: DiskContentParts;
  readonly #setting: LogSetting;
  readonly #random: Random;
  /** Content of the disk while no process uses it. */
  #image: Image;
  /** The files that a process uses. `undefined` while no process runs. */
  #files: LiveFiles | undefined;

  /** Creates an empty disk, or a copy of another one. */
  constructor(
    parts: DiskContentParts,
    { image, setting }: {
      readonly image: Image;
      readonly setting: LogSetting;
    } = { image: EMPTY_DISK, setting: drawSetting(parts.random) },
  ) {
    this.#parts = parts;
    this.#image = image;
    this.#setting = setting;
    this.#random = new Random(parts.random.next());
  }

  open(): Storage {
    this.#files ??= new LiveFiles(this.#image, this.#random, this.#parts);
    const files = this.#files;
    const { retainSnapshots, ...fixed } = this.#setting.options;
    const options = {
      ...fixed,
      directory: DIRECTORY,
      tuning: { retainSnapshots, tailBytes: this.#parts.tailBytes },
      fileSystem: files,
    };
    const { commands } = this.#setting;
    return new CheckedLog(options, commands, () => files.disks.least());
  }

  crash(): number {
    const files = this.#files;
    if (files === undefined) return 0;
    this.#files = undefined;
    files.end();
    this.#image = files.disks.any(this.#random);
    return files.operations.countOn(this.#image);
  }

  copy(): DiskContent {
    const image = this.#files?.disks.least() ?? this.#image;
    return new LogContent(this.#parts, { image, setting: this.#setting });
  }
}

/** Creates an empty disk, for {@linkcode SimParts}. */
export function newLogContent(parts: DiskContentParts): DiskContent {
  return new LogContent(parts);
}

/** The files of a disk while a process uses them. */
class LiveFiles extends Recorder {
  readonly disks: PossibleDisks;
  readonly operations: OperationTracker;
  readonly #parts: DiskContentParts;
  #isOver = false;
  #isLocked = false;

  constructor(image: Image, random: Random, parts: DiskContentParts) {
    super(image, random);
    this.#parts = parts;
    this.disks = new PossibleDisks(image);
    this.operations = new OperationTracker(parts);
  }

  /** Called when the process ends. Its pending operations never complete. */
  end(): void {
    this.#isOver = true;
  }

  override read(
    file: number,
    bytes: Uint8Array,
    position: number,
  ): Promise<number> {
    return this.#isOver
      ? new Promise(() => {})
      : super.read(file, bytes, position);
  }

  override lock(path: string): Promise<DirectoryLock> {
    if (this.#isLocked) {
      const message = `Cannot open "${path}": another process has it open`;
      return Promise.reject(new RaftError("locked", message));
    }
    this.#isLocked = true;
    const release = () => {
      this.#isLocked = false;
      return Promise.resolve();
    };
    return Promise.resolve({ confirm() {}, release });
  }

  protected override note(event: DiskEvent): void {
    if (this.#isOver) return;
    this.disks.add(event);
    this.operations.add(event);
  }

  protected override flush(): Promise<void> {
    return this.#isOver ? new Promise(() => {}) : this.#parts.flush();
  }
}

function drawSetting(random: SimRandom): LogSetting {
  const digits = Array.from(
    { length: 4 },
    () => random.next().toString(16).padStart(8, "0"),
  );
  const options = {
    segmentBytes: random.pick(SEGMENT_BYTES),
    retainSnapshots: random.between(1, 2),
    storageId: digits.join(""),
  };
  return { options, commands: [] };
}
