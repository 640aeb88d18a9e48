/**
 * An exclusive lock on a data directory that works on every runtime and across
 * containers.
 *
 * The holder listens on a Unix socket in the directory, and other processes
 * probe it by connecting: a paused holder still listens, a dead one does not. A
 * PID file would not work, because PIDs are not unique across containers. On
 * Windows, the socket is a named pipe, and the lock file is an empty directory
 * with the same name.
 *
 * If the lock was created under another kernel, a failed connection proves
 * nothing: the holder may run on another server that uses the same network file
 * system. The same is true if the server has mounted that file system twice,
 * because Linux finds a socket only through the mount that created it. The lock
 * is therefore also a lease, which the holder renews every second by touching
 * its lock file. A process that finds a lock from another kernel or mount waits
 * for a renewal. If none comes, it deletes the file and waits for the same time
 * again. A holder that was only paused notices the loss, because it checks its
 * lock file before its next write. Systems without sockets rely on the lease
 * alone. A lock on a local disk that predates the last reboot needs no wait.
 *
 * Deno may not have permission to open a socket. Its lock file is then a plain
 * file with an advisory lock (`flock`), which the kernel also releases when the
 * holder dies. Like a failed connection, a free advisory lock counts only under
 * the same kernel and mount.
 *
 * Each process listens before it checks for other locks, so if two start at
 * once, at least one sees the other and backs off. Likewise, a holder whose lease
 * has lapsed renews it first, and then checks that nobody is taking over.
 *
 * @module
 */
import fs from "node:fs";
import os from "node:os";
import { basename, dirname, join } from "node:path";
import process from "node:process";
import { isGranted } from "../../src/util/runtime.ts";
import { sha256 } from "../../src/codec/checksum.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import { errorCode, isShortage } from "../common/errors.ts";
import { sleep } from "../../src/util/timers.ts";
import { retryWhileHeld } from "./retry.ts";
import { hasListener, holdSocket } from "./lock_socket.ts";

/** Name of a lock file: the holder's boot id, process id, random part. */
const LOCK_NAME = /^lock-([0-9a-f]{8})-(\d{1,15})-[0-9a-f]{8}$/;
/** Placeholder boot id of a lock that relies on renewals alone. */
const NO_BOOT_ID = "00000000";
/** Linux's type numbers of file systems that only one kernel can mount. */
const LOCAL_FILE_SYSTEMS: ReadonlySet<number> = new Set([
  0xef53, // ext2, ext3, ext4
  0x58465342, // XFS
  0x9123683e, // Btrfs
  0x2fc12fc1, // ZFS
  0xf2f52010, // F2FS
  0x01021994, // tmpfs
  0x794c7630, // OverlayFS
]);
const BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id";
const MAX_ATTEMPTS = 16;
const MAX_PAUSE_MS = 100;
/** Global, because a dev server may also reload this module. */
const OWN_LOCKS = Symbol.for("@balsa/raft/locks");

/** Intervals for the renewal of lock files. */
export interface LockTiming {
  /** Interval of the holder's renewals. */
  readonly renewMs: number;
  /** How long the holder assumes that it still has the lock after a renewal. */
  readonly trustMs: number;
  /**
   * How long a starting process waits for the renewal of an existing lock.
   * After it has deleted the lock file, it waits for the same time again. Must
   * be longer than `trustMs`.
   */
  readonly expiryMs: number;
}

const TIMING: LockTiming = {
  renewMs: 1_000,
  trustMs: 4_000,
  expiryMs: 5_000,
};

/** A lock on a data directory. */
export interface DirectoryLock {
  /**
   * Checks that this process still holds the lock. This is cheap: it uses the
   * file system only if the last renewal is too old.
   *
   * @throws {RaftError} `locked` if another process has taken the lock.
   */
  confirm(): void;
  /**
   * Registers a callback for the loss of the lock, which is checked every
   * second even if nothing is written.
   */
  observe?(onLoss: (error: RaftError) => void): void;
  /** Releases the lock. Idempotent. */
  release(): Promise<void>;
}

/** The parts of a lock file's name. */
interface LockFile {
  readonly path: string;
  /** See {@linkcode computeBootId}. */
  readonly bootId: string;
  readonly pid: number;
}

/**
 * Locks a directory. Usually immediate, but breaking a stale lock from another
 * server takes twice `expiryMs`.
 *
 * @throws {RaftError} `locked` if another process, or this one, holds the lock.
 * In this case, the call changes nothing else in the directory.
 */
export async function lockDirectory(
  folder: string,
  timing: LockTiming = TIMING,
): Promise<DirectoryLock> {
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    const stale = await findStaleLocks(folder, timing);
    const lock = await HeldDirectoryLock.take(folder, timing);
    try {
      if (await isAlone(lock, stale)) {
        await removeLocks(stale, timing);
        return lock;
      }
    } catch (error) {
      await lock.release();
      throw error;
    }
    await lock.release();
    await sleep(Math.random() * MAX_PAUSE_MS);
  }
  throw new RaftError(
    "locked",
    `Cannot open "${folder}": other processes are opening it at the same time`,
    { file: folder },
  );
}

/**
 * Returns the PID of the lock holder within its own container, or `undefined`
 * if the lock is free. Read-only, and may be outdated a moment later. For a
 * lock taken on another server, it guesses from the last renewal instead of
 * waiting for the next.
 */
export async function lockHolder(folder: string): Promise<number | undefined> {
  for (const file of listLocks(folder)) {
    const state = await probeLock(file);
    const ageMs = Math.abs(Date.now() - (readRenewalTime(file) ?? 0));
    const isRecent = ageMs < TIMING.expiryMs;
    if (state === "held" || (state === "unknown" && isRecent)) return file.pid;
  }
  return undefined;
}

/** Lock files that no process seems to hold. */
interface StaleLocks {
  /** Time of the last renewal, by path. */
  readonly times: ReadonlyMap<string, number | undefined>;
  /** True if any holder may be paused rather than dead. */
  readonly mayBePaused: boolean;
}

/** @throws {RaftError} `locked` if a process holds one of the locks. */
async function findStaleLocks(
  folder: string,
  { renewMs, expiryMs }: LockTiming,
): Promise<StaleLocks> {
  const times = new Map<string, number | undefined>();
  const unknown: LockFile[] = [];
  for (const file of listLocks(folder)) {
    times.set(file.path, readRenewalTime(file));
    const state = await probeUntilSettled(file, renewMs);
    if (state === "held") throw heldError(folder, file);
    if (state === "unknown") unknown.push(file);
  }
  const mayBePaused = unknown.length > 0;
  const endMs = performance.now() + expiryMs;
  while (mayBePaused && performance.now() < endMs) {
    await sleep(renewMs / 4);
    for (const file of unknown) {
      const time = readRenewalTime(file);
      if (time === undefined || time === times.get(file.path)) continue;
      throw heldError(folder, file);
    }
  }
  return { times, mayBePaused };
}

/** True if no other process holds the lock or is taking it. */
async function isAlone(
  lock: HeldDirectoryLock,
  { times }: StaleLocks,
): Promise<boolean> {
  for (const file of listLocks(dirname(lock.path))) {
    if (file.path === lock.path) continue;
    const isStale = times.has(file.path) &&
      times.get(file.path) === readRenewalTime(file) &&
      await probeLock(file) !== "held";
    if (!isStale) return false;
  }
  // Check this process's own lock file last. Another process may have deleted
  // it before this process started to listen.
  return fs.existsSync(lock.path);
}

async function removeLocks(
  { times, mayBePaused }: StaleLocks,
  { expiryMs }: LockTiming,
): Promise<void> {
  for (const path of times.keys()) await removeLockFile(path);
  if (mayBePaused) await sleep(expiryMs);
}

function removeLockFile(path: string): Promise<void> {
  const options = { recursive: true, force: true };
  return retryWhileHeld(() => fs.rmSync(path, options));
}

function listLocks(folder: string): LockFile[] {
  return fs.readdirSync(folder).flatMap((name) => {
    const [, bootId, pid] = LOCK_NAME.exec(name) ?? [];
    if (bootId === undefined) return [];
    return [{ path: join(folder, name), bootId, pid: Number(pid) }];
  });
}

/**
 * Returns the time of the last renewal, or `undefined` if the lock file is
 * gone.
 */
function readRenewalTime({ path }: LockFile): number | undefined {
  return fs.statSync(path, { throwIfNoEntry: false })?.mtimeMs;
}

type LockState = "held" | "stale" | "unknown";

/**
 * Returns the state of a lock. If this process seems to hold the lock, waits for
 * up to `maxMs`, because the holder may be a worker thread that is about to
 * exit.
 */
async function probeUntilSettled(
  file: LockFile,
  maxMs: number,
): Promise<LockState> {
  const endMs = performance.now() + maxMs;
  for (;;) {
    const state = await probeLock(file);
    const isEnding = state === "held" && file.pid === process.pid;
    if (!isEnding || performance.now() >= endMs) return state;
    await sleep(20);
  }
}

async function probeLock(file: LockFile): Promise<LockState> {
  try {
    if (await hasHolder(file.path)) return "held";
    const isSameBoot = file.bootId === computeBootId(dirname(file.path));
    return isSameBoot || predatesBoot(file) ? "stale" : "unknown";
  } catch (error) {
    if (isShortage(error)) throw error;
    return readRenewalTime(file) === undefined ? "stale" : "unknown";
  }
}

/**
 * True if a lock on a local disk was last renewed before this kernel started.
 * The disk may be exported to a holder with a wrong clock, so this reads the
 * change time, which the kernel sets from its own clock.
 */
function predatesBoot({ path }: LockFile): boolean {
  const ageMs = Date.now() - fs.statSync(path).ctimeMs;
  // A VM can boot between two renewals by a holder in another VM.
  return ageMs > TIMING.expiryMs && isLocal(dirname(path)) &&
    ageMs > os.uptime() * 1_000;
}

function isLocal(folder: string): boolean {
  return process.platform === "linux" &&
    LOCAL_FILE_SYSTEMS.has(fs.statfsSync(folder).type >>> 0);
}

/**
 * Asks the kernel whether a lock file has a holder. Rejects if it cannot tell.
 */
async function hasHolder(path: string): Promise<boolean> {
  if (!fs.statSync(path).isFile()) return await hasListener(path);
  if (!("Deno" in globalThis)) {
    throw new Error("Cannot test an advisory lock on this runtime");
  }
  const file = await Deno.open(path);
  return !await file.tryLock(false).finally(() => file.close());
}

/**
 * Returns the names of this thread's locks. PIDs can repeat across containers.
 */
function getOwnLocks(): Set<string> {
  return (globalThis as { [OWN_LOCKS]?: Set<string> })[OWN_LOCKS] ??= new Set();
}

function heldError(folder: string, { path, pid }: LockFile): RaftError {
  const advice = getOwnLocks().has(basename(path))
    ? "That is this process. If a dev server reloads your module, start the member with `reloadable` from @balsa/raft/member, and restart the server once. Otherwise, stop the running member first, or give each member its own directory"
    : "It may run in another container or on another server. Stop it, or use another directory";
  return new RaftError(
    "locked",
    `Cannot open "${folder}": process ${pid} is using it. ${advice}`,
    { file: path },
  );
}

class HeldDirectoryLock implements DirectoryLock {
  readonly path: string;
  /** Closes the socket or the advisory lock, if there is one. */
  readonly #close: (() => Promise<void>) | undefined;
  readonly #trustMs: number;
  readonly #timer: ReturnType<typeof setInterval>;
  /** When the last successful renewal was started. */
  #renewedAtMs = Date.now();
  /** The background renewal in flight, if any. */
  #renewal: Promise<void> | undefined;
  #loss: RaftError | undefined;
  #onLoss: (error: RaftError) => void = () => {};

  private constructor(
    path: string,
    close: (() => Promise<void>) | undefined,
    { renewMs, trustMs }: LockTiming,
  ) {
    this.path = path;
    this.#close = close;
    this.#trustMs = trustMs;
    this.#timer = setInterval(() => this.#renewLater(), renewMs);
    this.#timer.unref();
    getOwnLocks().add(basename(path));
  }

  /** Creates the lock file. @throws Any file system error. */
  static async take(
    folder: string,
    timing: LockTiming,
  ): Promise<HeldDirectoryLock> {
    const pathFor = (bootId: string) => {
      const random = crypto.randomUUID().slice(0, 8);
      return join(folder, `lock-${bootId}-${process.pid}-${random}`);
    };
    const sockets = isGranted("net") ? [holdSocket] : [];
    for (const hold of [...sockets, holdAdvisoryLock]) {
      const path = pathFor(computeBootId(folder));
      const close = await hold(path).catch(() => undefined);
      if (close !== undefined) {
        return new HeldDirectoryLock(path, close, timing);
      }
    }
    // Fall back to a plain file. A real I/O error will recur there and be
    // thrown.
    const plain = pathFor(NO_BOOT_ID);
    fs.closeSync(fs.openSync(plain, "wx", 0o600));
    return new HeldDirectoryLock(plain, undefined, timing);
  }

  confirm(): void {
    if (this.#hasLapsed()) this.#renew();
    if (this.#loss !== undefined) throw this.#loss;
  }

  observe(onLoss: (error: RaftError) => void): void {
    this.#onLoss = onLoss;
  }

  async release(): Promise<void> {
    clearInterval(this.#timer);
    await this.#renewal;
    await removeLockFile(this.path);
    getOwnLocks().delete(basename(this.path));
    await this.#close?.();
  }

  /**
   * Renews the lock. Blocks the process if the file system does not respond.
   */
  #renew(): void {
    const now = new Date();
    try {
      fs.utimesSync(this.path, now, now);
      this.#extendLease(now);
    } catch (error) {
      this.#checkLoss(error);
    }
  }

  /** Renews the lock asynchronously, with at most one renewal in flight. */
  #renewLater(): void {
    this.#renewal ??= this.#renewInBackground();
  }

  /** Never rejects. */
  async #renewInBackground(): Promise<void> {
    const now = new Date();
    try {
      await fs.promises.utimes(this.path, now, now);
      this.#extendLease(now);
    } catch (error) {
      this.#checkLoss(error);
    }
    this.#renewal = undefined;
  }

  #hasLapsed(): boolean {
    return Math.abs(Date.now() - this.#renewedAtMs) > this.#trustMs;
  }

  /**
   * Counts from the start of the renewal, because the process may have been
   * paused since the file was touched.
   */
  #extendLease(start: Date): void {
    const files = this.#hasLapsed() ? listLocks(dirname(this.path)) : [];
    if (files.some(({ path }) => path !== this.path)) this.#lose();
    else this.#renewedAtMs = start.getTime();
  }

  /** A failed renewal proves a loss only if the file no longer exists. */
  #checkLoss(error: unknown): void {
    if (["ENOENT", "ESTALE"].includes(errorCode(error) ?? "")) this.#lose();
  }

  #lose(): void {
    if (this.#loss !== undefined) return;
    this.#loss = new RaftError(
      "locked",
      `Cannot write to "${
        dirname(this.path)
      }": another process has taken its lock, or the directory was moved or deleted`,
      { file: this.path },
    );
    this.#onLoss(this.#loss);
  }
}

/**
 * Returns an id for this kernel and mount. Processes with the same id can
 * reliably detect whether each other is alive.
 *
 * @param device Device number of the data directory. If a file system is
 * mounted twice and the mounts do not share their sockets, the numbers differ.
 */
export function computeBootId(
  folder: string,
  device: number = fs.statSync(folder).dev,
): string {
  const text = new TextEncoder().encode(`${kernelId(folder)} ${device}`);
  return sha256(text).toHex().slice(0, 8);
}

let linuxBootId: string | undefined;

/** Returns an id that differs between kernels that use `folder` at once. */
function kernelId(folder: string): string {
  try {
    if (process.platform === "win32") {
      // Each container has its own pipes, even if it has the same host name.
      const interfaces = Object.values(os.networkInterfaces()).flat();
      const addresses = new Set(interfaces.map((info) => info?.mac).sort());
      return [os.hostname(), ...addresses].join(" ");
    }
    if (process.platform !== "linux") return os.hostname();
    linuxBootId ??= readBootId();
    if (linuxBootId !== undefined) return linuxBootId;
    // Only one kernel can use a local file system. Include the host name
    // anyway, because a folder shared between VMs can report itself as local.
    if (isLocal(folder)) return `local ${os.hostname()}`;
  } catch (error) {
    if (isShortage(error)) throw error;
  }
  // A random id makes every other lock look remote, so this process waits
  // before it breaks one.
  return crypto.randomUUID();
}

/** On Deno, reading the boot id requires all permissions. */
function readBootId(): string | undefined {
  try {
    return isGranted("read")
      ? fs.readFileSync(BOOT_ID_PATH, "utf8")
      : undefined;
  } catch (error) {
    if (isShortage(error)) throw error;
    return undefined;
  }
}

/** Returns `undefined` on Node and Bun, which have no advisory locks. */
async function holdAdvisoryLock(
  path: string,
): Promise<(() => Promise<void>) | undefined> {
  if (!("Deno" in globalThis)) return undefined;
  const options = { createNew: true, write: true, mode: 0o600 };
  const file = await Deno.open(path, options);
  try {
    await file.lock(true);
  } catch (error) {
    file.close();
    await removeLockFile(path);
    throw error;
  }
  return () => Promise.resolve(file[Symbol.dispose]());
}
