/**
 * Checks the options of hosts and groups, and fills in defaults.
 *
 * @module
 */
import {
  type CoreConfig,
  DEFAULT_CONFIG,
  resolveConfig,
} from "../core/config.ts";
import { ENTRY_OVERHEAD_BYTES, type GroupId } from "../core/types.ts";
import {
  checkCount,
  checkOptions,
  checkText,
  describeFound,
  type OptionTable,
  SWITCH,
} from "../util/option_checks.ts";
import { parseLimits } from "../rsm/limits.ts";
import { MAX_MESSAGE_ENTRIES, parseFeatures } from "../codec/schema.ts";
import type { StateMachine } from "../contracts/state_machine.ts";
import { TOMBSTONE_GROUP } from "../codec/host_records.ts";
import {
  DEFAULT_STATE_CHECK_MS,
  type GroupOptions,
  type GroupSettings,
  type RaftHostOptions,
  type SnapshotSettings,
} from "./options.ts";

export const HOST_OPTIONS: OptionTable<RaftHostOptions> = {
  deployment: null,
  address: null,
  moved: SWITCH,
  clientAddress: null,
  storage: null,
  transport: null,
  tickMs: null,
  spreadLeaders: SWITCH,
  metrics: null,
  features: null,
  clock: null,
};

/** An option whose value is an object with methods. */
type Part = "clock" | "machine" | "metrics" | "storage" | "transport";

/** The methods that each {@linkcode Part} must have. */
const METHODS: Readonly<Record<Part, readonly string[]>> = {
  "clock": [
    ...["now", "wallNow", "random", "setTimer", "clearTimer", "schedule"],
  ],
  "machine": ["apply", "query", "snapshot", "restore"],
  "metrics": [
    ...["add", "startWrite", "failed", "refused", "wrote", "ticked"],
  ],
  "storage": [
    ...["open", "write", "read", "readGroup", "compact", "snapshotWriter"],
    ...["snapshotReader", "destroyGroup", "close"],
  ],
  "transport": ["start", "send", "sendSnapshot", "disconnect", "close"],
};

/**
 * Checks that an object was given and has all required methods.
 *
 * @param action Start of the error message, such as "Cannot start a group".
 * @throws {TypeError} If the object or one of its methods is missing.
 */
export function checkPart(
  action: string,
  name: Part,
  value: unknown,
): void {
  const methods = METHODS[name];
  const missing = methods.filter((method) =>
    typeof Reflect.get(Object(value), method) !== "function"
  );
  if (missing.length === 0) return;
  const found = missing.length < methods.length
    ? `lacks ${missing.join(", ")}`
    : `is ${value === null ? "null" : typeof value}`;
  throw new TypeError(
    `${action}: ${name} ${found}, expected an object with the methods ${
      methods.join(", ")
    }`,
  );
}

/**
 * Checks that a state machine has all required methods and a schema.
 *
 * @param action Start of the error message, such as "Cannot start a group".
 * @throws {TypeError} If something is missing.
 */
export function checkMachine(action: string, machine: unknown): void {
  if (typeof machine === "function") {
    throw new TypeError(
      `${action}: machine is a function, expected a machine. Create one: use \`new\` with a class, or call the function that defineMachine returned`,
    );
  }
  checkPart(action, "machine", machine);
  const schema: unknown = Reflect.get(Object(machine), "command");
  const { parse, "~standard": standard }: Partial<Record<string, unknown>> =
    Object(schema);
  if (typeof parse === "function" || typeof standard === "object") return;
  throw new TypeError(
    `${action}: machine.command is ${
      describeFound(schema)
    }, expected a schema with a method parse or with the Standard Schema interface`,
  );
}

/** Machines of members that have started or are starting. */
const usedMachines = new WeakSet<object>();

/**
 * Starts a member with a machine. Refuses a machine in memory that was used
 * before: it already has a state, and the new member would apply the log to
 * this state.
 *
 * @throws {TypeError} If the machine is in use or was used before, and has no
 * `appliedIndex`.
 */
export async function withNewMachine<T, C, R, Q, A>(
  { machine }: { readonly machine: StateMachine<C, R, Q, A> },
  start: () => Promise<T>,
): Promise<T> {
  if (usedMachines.has(machine) && machine.appliedIndex === undefined) {
    throw new TypeError(
      "Cannot start a group: another member, or an earlier start of this member, has already used this machine. Create a new machine for each start",
    );
  }
  usedMachines.add(machine);
  try {
    return await start();
  } catch (error) {
    usedMachines.delete(machine);
    throw error;
  }
}

/** Core options that the host sets itself. Callers cannot set them. */
const FIXED: ReadonlySet<string> = new Set<keyof CoreConfig>([
  "asyncStorageWrites",
  "guardEmptyLog",
  "leaseMs",
]);

type OwnGroupOptions = Omit<
  GroupOptions<unknown, unknown, unknown, unknown>,
  keyof CoreConfig
>;

const OWN_GROUP_OPTIONS: OptionTable<OwnGroupOptions> = {
  group: null,
  id: null,
  members: null,
  join: SWITCH,
  leaseReads: SWITCH,
  machine: null,
  timeoutMs: null,
  maxPendingCount: null,
  maxPendingBytes: null,
  snapshotEntries: null,
  snapshotBytes: null,
  snapshotTrailing: null,
  stateCheckMs: null,
  recheck: null,
  sessions: null,
};

/** Lists all group options. The core checks the values of its own options. */
export const GROUP_OPTIONS: Readonly<
  Record<string, readonly unknown[] | null>
> = {
  ...OWN_GROUP_OPTIONS,
  ...Object.fromEntries(
    Object.keys(DEFAULT_CONFIG)
      .filter((name) => !FIXED.has(name))
      .map((name) => [name, null]),
  ),
};

/**
 * Checks the options of a host.
 *
 * @throws {TypeError} If an option is missing or has the wrong type.
 * @throws {RangeError} If a value is out of range.
 */
export function checkHostOptions(options: RaftHostOptions): void {
  checkOptions("Cannot start a host", options, HOST_OPTIONS);
  checkText("Cannot start a host", "deployment", options.deployment);
  checkPart("Cannot start a host", "storage", options.storage);
  checkPart("Cannot start a host", "transport", options.transport);
  if (options.address !== undefined) {
    checkText("Cannot start a host", "address", options.address);
    options.transport.checkAddress?.(options.address);
  }
  if (options.clientAddress !== undefined) {
    checkText("Cannot start a host", "clientAddress", options.clientAddress);
  }
  if (options.tickMs !== undefined) {
    checkCount("Cannot start a host", "tickMs", options.tickMs);
  }
  for (const part of ["clock", "metrics"] as const) {
    const value = options[part];
    if (value !== undefined) checkPart("Cannot start a host", part, value);
  }
  if (options.features === undefined) return;
  try {
    parseFeatures(options.features);
  } catch {
    throw new RangeError(
      `Cannot start a host: features is ${
        JSON.stringify(options.features)
      }, expected at most 32 names, each with 1 to 32 visible ASCII characters`,
    );
  }
}

/** @throws {RangeError} If `group` is not a valid group number. */
export function checkGroupId(action: string, group: GroupId): void {
  const isValid = Number.isSafeInteger(group) && group >= 1 &&
    group !== TOMBSTONE_GROUP;
  if (isValid) return;
  throw new RangeError(
    `Cannot ${action} a group: group is ${
      describeFound(group)
    }, expected a whole number of at least 1 and below ${TOMBSTONE_GROUP}`,
  );
}

/**
 * Checks the options of a group and fills in the defaults.
 *
 * @param maxCommandBytes Limit of the transport.
 * @throws {TypeError} If an option is missing or has the wrong type.
 * @throws {RangeError} If a value is out of range or contradicts another one.
 */
export function groupSettings<C, R, Q, A>(
  options: GroupOptions<C, R, Q, A>,
  tickMs: number,
  maxCommandBytes: number = Infinity,
): GroupSettings {
  checkOptions("Cannot start a group", options, GROUP_OPTIONS);
  checkGroupId("start", options.group);
  checkCount("Cannot start a group", "id", options.id);
  checkMachine("Cannot start a group", options.machine);
  const settings = {
    timeoutMs: options.timeoutMs ?? 10_000,
    maxPendingCount: options.maxPendingCount ?? 65_536,
    maxPendingBytes: options.maxPendingBytes ?? 32 << 20,
  };
  for (const [name, value] of Object.entries(settings)) {
    checkCount("Cannot start a group", name, value);
  }
  const { recheck = 0, stateCheckMs = DEFAULT_STATE_CHECK_MS } = options;
  checkCount("Cannot start a group", "stateCheckMs", stateCheckMs, 0);
  checkCount("Cannot start a group", "recheck", recheck, 0);
  const sizes = sizeLimits(options, maxCommandBytes);
  return {
    group: options.group,
    id: options.id,
    ...settings,
    maxMessageBytes: maxCommandBytes,
    snapshots: snapshotSettings(options),
    stateCheckMs,
    recheck,
    sessions: options.sessions && parseLimits(options.sessions),
    core: resolveConfig({ ...coreOverrides(options, tickMs), ...sizes }),
  };
}

/**
 * Maximum value of `maxAppendBytes`. A larger append of empty entries could
 * have more entries than a message can contain.
 */
const MAX_APPEND_BYTES = MAX_MESSAGE_ENTRIES * ENTRY_OVERHEAD_BYTES;

/**
 * Returns the maximum sizes of commands and appends. If the transport could not
 * send messages of these sizes, the group could no longer commit.
 */
function sizeLimits(
  { maxAppendBytes, maxEntryBytes }: Pick<
    GroupOptions<never, never, never, never>,
    "maxAppendBytes" | "maxEntryBytes"
  >,
  maxCommandBytes: number,
): Pick<CoreConfig, "maxAppendBytes" | "maxEntryBytes"> {
  const limits = {
    maxEntryBytes: maxEntryBytes ??
      Math.min(DEFAULT_CONFIG.maxEntryBytes, maxCommandBytes),
    // The first append of a log also contains the founding configuration. Leave
    // half of the message for it.
    maxAppendBytes: maxAppendBytes ??
      Math.min(DEFAULT_CONFIG.maxAppendBytes, Math.floor(maxCommandBytes / 2)),
  };
  for (const [name, value] of Object.entries(limits)) {
    if (value > maxCommandBytes) {
      const what = name === "maxEntryBytes" ? "commands" : "appends";
      throw new RangeError(
        `Cannot start a group: ${name} is ${value}, but the transport can only send ${what} of up to ${maxCommandBytes} bytes. Increase maxFrameBytes of the transport on all hosts`,
      );
    }
  }
  if (limits.maxAppendBytes > MAX_APPEND_BYTES) {
    throw new RangeError(
      `Cannot start a group: maxAppendBytes is ${limits.maxAppendBytes}, expected at most ${MAX_APPEND_BYTES}`,
    );
  }
  return limits;
}

function snapshotSettings(
  options: Pick<
    GroupOptions<unknown, unknown, unknown, unknown>,
    "snapshotEntries" | "snapshotBytes" | "snapshotTrailing"
  >,
): SnapshotSettings {
  const entries = options.snapshotEntries ?? 100_000;
  const bytes = options.snapshotBytes ?? 64 << 20;
  const trailing = options.snapshotTrailing ?? 10_000;
  checkCount("Cannot start a group", "snapshotEntries", entries);
  checkCount("Cannot start a group", "snapshotBytes", bytes);
  checkCount("Cannot start a group", "snapshotTrailing", trailing, 0);
  return { entries, bytes, trailing };
}

/** Picks the core's options from the group options. */
function coreOverrides<C, R, Q, A>(
  given: GroupOptions<C, R, Q, A>,
  tickMs: number,
): Partial<CoreConfig> {
  const names = new Set(Object.keys(DEFAULT_CONFIG));
  const overrides = Object.fromEntries(
    Object.entries(given).filter(([name, value]) =>
      names.has(name) && value !== undefined
    ),
  );
  return {
    ...overrides,
    asyncStorageWrites: true,
    leaseMs: leaseMs(given, tickMs),
  };
}

/** Largest relative difference between the speeds of two members' clocks. */
const MAX_CLOCK_DRIFT = 0.1;

/**
 * Returns the length of a lease in milliseconds: how long a leader may rely on
 * a follower's promise not to vote. The promise lasts for `electionTicks` ticks
 * of the follower. These ticks can take almost two ticks less than usual if the
 * first one is late and the others are on time. So the lease is two ticks
 * shorter than the promise (H95).
 */
function leaseMs<C, R, Q, A>(
  options: GroupOptions<C, R, Q, A>,
  tickMs: number,
): number {
  if (options.leaseReads !== true) return 0;
  const { electionTicks = DEFAULT_CONFIG.electionTicks } = options;
  if (electionTicks > 2 && options.checkQuorum !== false) {
    return Math.floor((electionTicks - 2) * tickMs * (1 - MAX_CLOCK_DRIFT));
  }
  throw new RangeError(
    options.checkQuorum === false
      ? "Cannot start a group: leaseReads needs checkQuorum, but checkQuorum is false"
      : `Cannot start a group: leaseReads needs at least 3 electionTicks, found ${electionTicks}`,
  );
}
