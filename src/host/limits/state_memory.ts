/**
 * Divides a host's memory among the states of its groups.
 *
 * All members of a group hold the same state, so they would run out of memory
 * together, and again after each restart. The host only computes the quotas. Each
 * machine enforces its own, as only it knows which commands grow its state.
 *
 * @module
 */
import {
  type QuotaOwner,
  RESERVE,
  type StateMeter,
  type StatePart,
} from "../../contracts/machine_internals.ts";
import { QUOTA_ADVICE } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { GroupId } from "../../core/types.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import {
  type MemoryLimits,
  readMemoryLimits,
} from "../../util/memory_limits.ts";

const MIB = 1 << 20;
/** What a process needs for the runtime, the log's tail and messages in flight. */
const PROCESS_BYTES = 300 * MIB;
/**
 * Peak memory per byte of state. A member holds two states while it takes or
 * installs a snapshot, and the garbage collector frees old rows late.
 */
const PEAK_FACTOR = 4;
/** Keeps small containers usable. */
const MIN_BYTES = 16 * MIB;
/** An isolate has 128 MB, and uses smaller buffers than a process. */
const WORKERD_BYTES = 19 * MIB;
/** Applies if the runtime does not report its memory. */
const ASSUMED_MEMORY = 1_024 * MIB;
/**
 * The fraction of the quota that is reserved for the groups in equal shares, so
 * that one group cannot starve the others.
 */
const GUARANTEED_RATIO = 1 / 8;
const WARNING_RATIO = 0.8;

/**
 * Returns the default quota of all groups in one of `threads` threads. At most a
 * third of a state is on the heap, so two states leave room there.
 */
export function defaultQuota(
  { heap, process }: MemoryLimits,
  threads: number,
): number {
  const bytes = Math.min(
    (process - PROCESS_BYTES) / PEAK_FACTOR / threads,
    heap,
  );
  return Math.floor(Math.max(MIN_BYTES / threads, bytes / (1 + RESERVE)));
}

/** What the host knows of one member's state. */
interface Usage {
  /** The name of the group, or else its number. */
  readonly group: string | GroupId;
  /** False if the host's quota does not limit this state. */
  readonly isSharer: boolean;
  /** The group's own quota, or `Infinity`. */
  readonly ownBytes: number;
  /** See `MemberContext.isHidden`. */
  readonly isHidden?: (() => boolean) | undefined;
  bytes: number;
}

/** The memory for the states of one host, or of one of its worker threads. */
export class StateMemory {
  /** The size of all states, including the exempt ones. */
  usedBytes = 0;
  /** Number of members that share the host's quota. */
  sharerCount = 0;
  /** Groups that are exempt from the host's quota if they have their own. */
  readonly #exempt = new Set<GroupId>();
  /** The runners that are still reading their stored snapshot or log. */
  readonly #loading = new Set<object>();
  readonly #usages = new Set<Usage>();
  /**
   * The unused part of all guaranteed minimums, by scale. Every command needs
   * this sum, and a host may have thousands of groups.
   */
  readonly #unused = new Map<number, number>();
  readonly #threads: number;
  readonly #readLimits: () => MemoryLimits;
  #maxBytes: number | undefined;
  #unknown: Problem | undefined;

  /** @param hostBytes The host's option `limits.maxStateBytes`. */
  constructor(
    threads = 1,
    hostBytes: number | undefined = undefined,
    readLimits: () => MemoryLimits = readMemoryLimits,
  ) {
    this.#maxBytes = hostBytes && Math.ceil(hostBytes / threads);
    this.#threads = threads;
    this.#readLimits = readLimits;
  }

  /** Read on first use, because Deno needs a permission for it. */
  get maxBytes(): number {
    return this.#maxBytes ??= this.#findMaxBytes();
  }

  /** The default quota, whatever the options say. `Infinity` if it is unknown. */
  get affordableBytes(): number {
    return this.#findDefault() ?? Infinity;
  }

  /** The size of all states, except for drafts and groups that have lost their name. */
  get visibleBytes(): number {
    return [...this.#usages].filter(({ isHidden }) => !isHidden?.())
      .reduce((sum, { bytes }) => sum + bytes, 0);
  }

  get isLoading(): boolean {
    return this.#loading.size > 0;
  }

  beginLoading(runner: object): void {
    this.#loading.add(runner);
  }

  /** Returns false if the runner was not loading. */
  endLoading(runner: object): boolean {
    return this.#loading.delete(runner);
  }

  exempt(group: GroupId): void {
    this.#exempt.add(group);
  }

  isExempt(group: GroupId): boolean {
    return this.#exempt.has(group);
  }

  add(usage: Usage): void {
    this.#usages.add(usage);
    if (usage.isSharer) this.sharerCount++;
    this.#unused.clear();
  }

  remove(usage: Usage): void {
    this.resize(usage, 0);
    this.#usages.delete(usage);
    if (usage.isSharer) this.sharerCount--;
    this.#unused.clear();
  }

  resize(usage: Usage, bytes: number): void {
    for (const [scale, sum] of this.#unused) {
      const minimum = this.#minimum(usage, scale);
      const change = unusedOf(usage, minimum, bytes) - unusedOf(usage, minimum);
      this.#unused.set(scale, sum + change);
    }
    this.usedBytes += bytes - usage.bytes;
    usage.bytes = bytes;
  }

  /** Returns how large a state may grow, given the other groups' usage. */
  shareOf(usage: Usage, scale: number): number {
    // A draft gets the room of the group that it will replace.
    const own = usage.isHidden?.()
      ? [...this.#usages].filter(({ group }) => group === usage.group)
        .reduce((sum, { bytes }) => sum + bytes, 0)
      : usage.bytes;
    const others = this.usedBytes - own;
    const taken = others + this.#heldBack(usage, scale);
    const left = Math.floor(this.maxBytes * scale) - taken;
    // A group that was created on a full host had no room set aside for it, so
    // its guaranteed minimum must fit into the reserve.
    const room = Math.floor(this.maxBytes * (1 + RESERVE)) - others;
    return Math.max(0, left, Math.min(room, this.#minimum(usage, scale)));
  }

  /** Says why a share is less than the host's quota, if it is. */
  explainShare(usage: Usage): string {
    if (this.#usages.size <= 1) return "";
    const whole = formatBytes(this.maxBytes);
    const used = formatBytes(this.usedBytes - usage.bytes);
    const held = this.#heldBack(usage, 1);
    return `, because other groups use ${used} of the host's ${whole}` +
      (held > 0 ? ` and are guaranteed ${formatBytes(held)} more` : "");
  }

  #minimum({ ownBytes }: Usage, scale: number): number {
    const part = this.maxBytes * scale * GUARANTEED_RATIO / this.sharerCount;
    return Math.floor(Math.min(ownBytes * scale, part));
  }

  /** Returns the room that the other groups are guaranteed, and do not use yet. */
  #heldBack(usage: Usage, scale: number): number {
    return this.#allUnused(scale) -
      unusedOf(usage, this.#minimum(usage, scale));
  }

  #allUnused(scale: number): number {
    const unused = (of: Usage) => unusedOf(of, this.#minimum(of, scale));
    let sum = this.#unused.get(scale);
    if (sum === undefined) {
      sum = 0;
      for (const each of this.#usages) sum += unused(each);
      this.#unused.set(scale, sum);
    }
    return sum;
  }

  problems(): Problem[] {
    if (this.sharerCount === 0) return [];
    const { maxBytes, usedBytes } = this;
    const parts = () =>
      [...this.#usages].map((
        usage,
      ): StatePart => [`group ${usage.group}`, usage.bytes]);
    return [
      ...warn("host", usedBytes, maxBytes, parts, this.#allUnused(1)),
      ...this.#unknown === undefined ? [] : [this.#unknown],
    ];
  }

  #findMaxBytes(): number {
    const bytes = this.#findDefault();
    if (bytes !== undefined) return bytes;
    this.#unknown = {
      code: "memoryUnknown",
      message:
        "cannot determine the available memory, so the state quota assumes 1 GiB. Set limits.maxStateBytes of the member or host, or give Deno --allow-sys=systemMemoryInfo",
    };
    const assumed = { process: ASSUMED_MEMORY, heap: Infinity };
    return defaultQuota(assumed, this.#threads);
  }

  #findDefault(): number | undefined {
    if (globalThis.navigator?.userAgent === "Cloudflare-Workers") {
      return WORKERD_BYTES;
    }
    try {
      return defaultQuota(this.#readLimits(), this.#threads);
    } catch {
      return undefined;
    }
  }
}

/** The quota of one member whose machine measures its state. */
export class StateQuota {
  readonly #memory: StateMemory;
  readonly #meter: StateMeter;
  readonly #usage: Usage;
  #isClosed = false;

  constructor(
    memory: StateMemory,
    meter: StateMeter,
    ownBytes: number | undefined,
    { group, isExempt = false, isHidden }:
      & Pick<Usage, "group" | "isHidden">
      & { readonly isExempt?: boolean },
  ) {
    this.#memory = memory;
    this.#meter = meter;
    const isSharer = !isExempt || ownBytes === undefined;
    this.#usage = {
      group,
      isHidden,
      isSharer,
      ownBytes: ownBytes ?? Infinity,
      bytes: 0,
    };
    memory.add(this.#usage);
    this.update();
  }

  get bytes(): number {
    return this.#meter.stateBytes();
  }

  get maxBytes(): number {
    return this.scaled(1);
  }

  /** True while the quota includes room that a loading group may take. */
  get isProvisional(): boolean {
    return this.#usage.isSharer && this.#memory.isLoading;
  }

  /** See `Quota`. */
  scaled(scale: number): number {
    const own = this.#usage.ownBytes * scale;
    if (!this.#usage.isSharer) return own;
    // A stopped member still has a status, but no share.
    if (this.#isClosed) return Math.min(own, this.#memory.maxBytes);
    return Math.min(own, this.#memory.shareOf(this.#usage, scale));
  }

  /**
   * Whether the host's or the group's quota is the tighter one. If both are
   * used up, the owner is the group, because room on the host would not help.
   */
  get owner(): QuotaOwner {
    const { ownBytes } = this.#usage;
    return Math.max(this.bytes, this.maxBytes) < ownBytes ? "host" : "group";
  }

  /** The quota if all groups of the host were equally large. */
  get evenShare(): number {
    const memory = this.#memory;
    const { isSharer, ownBytes } = this.#usage;
    if (!isSharer) return ownBytes;
    return Math.min(
      ownBytes,
      memory.maxBytes / Math.max(1, memory.sharerCount),
    );
  }

  /** Tells the host the current size of the state, and what a migration will add. */
  update(): void {
    if (this.#isClosed) return;
    const reservedBytes = this.#meter.reservedBytes();
    this.#memory.resize(this.#usage, this.bytes + reservedBytes);
  }

  problems(): Problem[] {
    const { bytes, maxBytes } = this;
    if (bytes >= maxBytes) {
      const size = describeSize(bytes, this.#meter.stateParts());
      const why = this.#isClosed ? "" : this.#memory.explainShare(this.#usage);
      const { ownBytes } = this.#usage;
      const quota = [
        bytes >= ownBytes && `the group's quota is ${formatBytes(ownBytes)}`,
        maxBytes < ownBytes &&
        `the host's quota allows it ${formatBytes(maxBytes)}${why}`,
      ].filter(Boolean).join(", and ");
      return [{
        code: "storeFull",
        message:
          `the state has ${size}, and ${quota}. While this member leads, commands that add data fail. While another member leads, it may run out of memory. ${QUOTA_ADVICE}`,
      }];
    }
    // The host warns about its own quota.
    return warn("group", bytes, this.#usage.ownBytes, this.#meter.stateParts);
  }

  /** Gives the member's share back to the host. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#memory.remove(this.#usage);
  }
}

function unusedOf(usage: Usage, minimum: number, bytes = usage.bytes): number {
  return usage.isSharer ? Math.max(0, minimum - bytes) : 0;
}

/** Returns a size with its three largest parts. */
function describeSize(total: number, parts: StatePart[]): string {
  const largest = parts.filter(([, bytes]) => bytes > 0)
    .sort((a, b) => b[1] - a[1]).slice(0, 3)
    .map(([name, bytes]) => `${name}: ${formatBytes(bytes)}`).join(", ");
  return formatBytes(total) + (largest && ` (${largest})`);
}

function warn(
  owner: QuotaOwner,
  bytes: number,
  maxBytes: number,
  parts: () => StatePart[],
  heldBytes = 0,
): Problem[] {
  if (bytes < maxBytes * WARNING_RATIO) return [];
  const subject = owner === "host"
    ? "the groups of this host have"
    : "the state has";
  const size = describeSize(bytes, parts());
  const quota = formatBytes(maxBytes);
  const limit = heldBytes === 0
    ? ", at which commands that add data fail"
    : `. Small groups are guaranteed ${
      formatBytes(heldBytes)
    } more, so commands that add data to the others fail at ${
      formatBytes(maxBytes - heldBytes)
    }`;
  return [{
    code: "stateNearQuota",
    message:
      `${subject} ${size}, and the ${owner}'s quota is ${quota}${limit}. ${QUOTA_ADVICE}`,
  }];
}
