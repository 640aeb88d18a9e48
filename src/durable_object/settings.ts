/**
 * Validates and normalizes the options of groups and witnesses.
 *
 * @module
 */
import * as z from "zod/mini";
import { ADDRESS } from "../codec/kinds/address.ts";
import { commaList } from "../codec/kinds/list.ts";
import {
  type LinkConfig,
  resolveLinkOptions,
} from "../../transports/link/options.ts";
import type { WebSocketTransportOptions } from "../../transports/websocket/mod.ts";
import {
  callback,
  copyOptions,
  type OptionShape,
  parseOptions,
  text,
} from "../codec/options.ts";
import {
  checkTaskFunctions,
  internalsOf,
} from "../contracts/machine_internals.ts";
import type { TaskContext } from "../contracts/named_calls.ts";
import type { AnyDefinedGroup, AnyGroup } from "../host/raft_group.ts";
import { MEMBER_OPTIONS, type MemberOptions } from "../member/start_member.ts";
import type {
  DurableGroupOptions,
  DurableOptions,
  DurableWitnessOptions,
} from "./options.ts";
import type { Namespace } from "./platform.ts";
import { objectFinder, type ObjectRef } from "./stubs.ts";

type AnyDurableOptions = DurableGroupOptions<
  unknown,
  unknown,
  unknown,
  unknown
>;
type AnyMemberOptions = MemberOptions<unknown, unknown, unknown, unknown>;

/** What the Worker and its objects know about a group. */
export interface DurableSettings {
  /** The addresses in `members` that belong to objects of this Worker. */
  readonly objects: readonly string[];
  /** Returns the current secrets. `undefined` if only the Worker reaches the objects. */
  readonly secrets: LinkConfig["secrets"];
  readonly member: Omit<AnyMemberOptions, "machine" | "storage" | "transport">;
  readonly transport: WebSocketTransportOptions;
  /** See `registry.ts`. A witness needs none, as it cannot bootstrap alone. */
  readonly registry?: ObjectRef;
  readonly machine?: AnyDurableOptions["machine"];
  /** Starts the worker of a member, if the machine has tasks. */
  readonly startWork?: ((member: AnyGroup) => void) | undefined;
  readonly whileLeading?:
    | ((member: AnyGroup, signal: AbortSignal, term: number) => unknown)
    | undefined;
  /** Returns the object at an address, or `undefined` for a server. */
  objectAt(address: string): ObjectRef | undefined;
}

/** Address prefix for objects that have no public URL. */
const PRIVATE_URL = "ws://durable-object.invalid";
const SOCKET_URL = /^wss?:\/\//;
/**
 * A closed list, because it catches typos, and tells the address of an object
 * from that of a server that is no longer in `members`.
 */
const HINTS = [
  "wnam",
  "enam",
  "sam",
  "weur",
  "eeur",
  "apac",
  "apac-ne",
  "apac-se",
  "oc",
  "afr",
  "me",
];
const OBJECT_NAME = new RegExp(`^(${HINTS.join("|")})(?:-\\d+)?$`);
const MIB = 1 << 20;

/** Lower defaults, because an isolate has little memory. */
export const DURABLE_LIMITS = {
  maxEntryBytes: MIB,
  maxPendingCount: 4_096,
  maxPendingBytes: 4 * MIB,
  maxPendingReads: 4_096,
  maxFeedBytes: MIB,
};

const COMMON = {
  deployment: MEMBER_OPTIONS.deployment,
  limits: MEMBER_OPTIONS.limits,
  log: MEMBER_OPTIONS.log,
  recovery: MEMBER_OPTIONS.recovery,
  sessions: MEMBER_OPTIONS.sessions,
  snapshots: MEMBER_OPTIONS.snapshots,
  tuning: MEMBER_OPTIONS.tuning,

  binding: z._default(text(), "MEMBER"),
  // Validated by the transport, whose errors never reveal the value.
  secret: z.optional(z.custom<DurableOptions["secret"]>()),
} satisfies OptionShape<DurableOptions>;

const GROUP = z.strictObject(
  {
    ...COMMON,
    members: commaList(
      ADDRESS.check(
        z.refine(
          (member) => OBJECT_NAME.test(member) || SOCKET_URL.test(member),
          {
            error: `a wss:// URL, or one of ${
              HINTS.join(", ")
            } with an optional number, as in "weur-2"`,
          },
        ),
      ),
    ).check(
      z.refine(
        (all) =>
          all.some((member) => OBJECT_NAME.test(member)) &&
          new Set(all).size === all.length,
        {
          error:
            'distinct entries with at least one object, such as ["weur", "weur-2", "enam"]',
        },
      ),
    ),
    machine: z.custom<AnyDurableOptions["machine"]>(
      (value) => typeof value === "function",
      {
        error:
          "a function that creates one, because each object needs its own machine",
        params: { isTypeError: true },
      },
    ),
    url: z.optional(
      ADDRESS.check(
        z.regex(/^wss?:\/\/[^?#]*[^?#/]$/, {
          error: "a wss:// URL without a trailing slash",
        }),
      ),
    ),
    work: z.optional(z.custom<AnyDurableOptions["work"]>()),
    whileLeading: z.optional(callback<AnyDurableOptions["whileLeading"]>()),
  } satisfies OptionShape<AnyDurableOptions>,
);

/** A function, so that bundles that do not use it can omit it. */
const witnessSchema = () =>
  z.strictObject({
    ...COMMON,
    members: z.pipe(
      z.array(z.any()),
      MEMBER_OPTIONS.members as z.ZodMiniType<
        DurableWitnessOptions["members"],
        unknown[]
      >,
    ),
    address: z.optional(ADDRESS),
    locationHint: z.optional(z.enum(HINTS)),
  });

/** @throws {TypeError | RangeError} If an option or the binding is wrong. */
export function groupSettings(
  options: DurableOptions,
  env: object,
): DurableSettings {
  const action = "Cannot configure a group of Durable Objects";
  options = copyOptions(options, GROUP.shape);
  const { binding, machine, members, url, whileLeading, work } = parseOptions(
    action,
    GROUP,
    options,
  );
  const server = members.find((member) => SOCKET_URL.test(member));
  if (server !== undefined && url === undefined) {
    throw new TypeError(
      `${action}: url is missing. Set it to the URL at which ${server} reaches this Worker`,
    );
  }
  const findObject = objectFinder(findNamespace(env, binding, action));
  const prefix = `${url ?? PRIVATE_URL}/`;
  const addressOf = (entry: string) =>
    SOCKET_URL.test(entry) ? entry : prefix + entry;
  // Send fewer heartbeats, because each message is billed.
  const tuning = { heartbeatTicks: 2, ...withoutUndefined(options.tuning) };
  return {
    objects: members.filter((member) => OBJECT_NAME.test(member)).map(
      addressOf,
    ),
    member: {
      ...withDefaults({ ...options, tuning }, action),
      members: members.map(addressOf),
    },
    ...url === undefined ? PRIVATE_ACCESS : publicAccess(options, action),
    registry: findObject("registry", undefined),
    machine,
    startWork: toWorkStarter(machine(), work, action),
    whileLeading,
    objectAt(address) {
      if (members.includes(address)) return undefined;
      // Match by name only, because older members may have joined under a
      // different `url`.
      const name = address.slice(address.lastIndexOf("/") + 1);
      const hint = OBJECT_NAME.exec(name)?.[1];
      return hint === undefined ? undefined : findObject(name, hint);
    },
  };
}

/** @throws {TypeError | RangeError} If an option or the binding is wrong. */
export function witnessSettings(
  options: DurableWitnessOptions,
  env: object,
): DurableSettings {
  const action = "Cannot configure a witness in a Durable Object";
  const schema = witnessSchema();
  options = copyOptions(options, schema.shape);
  const { address, binding, deployment, locationHint, members } = parseOptions(
    action,
    schema,
    options,
  );
  const [own, ...others] = members.filter((member) =>
    typeof member !== "string"
  )
    .filter((member) =>
      member.role === "witness" &&
      member.address === (address ?? member.address)
    );
  if (own === undefined || others.length > 0) {
    throw new RangeError(
      `${action}: members must list this Worker as { address, role: "witness" }. If there are several witnesses, also set the option address`,
    );
  }
  // A restored cluster has a new deployment name, and needs an empty witness.
  const object = objectFinder(findNamespace(env, binding, action))(
    `${deployment} ${own.address}`,
    locationHint,
  );
  return {
    objects: [own.address],
    member: { ...withDefaults(options, action), members, id: own.id },
    ...publicAccess(options, action),
    objectAt: (address) => address === own.address ? object : undefined,
  };
}

/**
 * Checks the option `work` at once. Inside an object, nobody would see
 * `member.work` reject, and the tasks would never run.
 */
function toWorkStarter(
  machine: object,
  work: unknown,
  action: string,
): DurableSettings["startWork"] {
  const taskNames = internalsOf(machine).tasks?.names ?? [];
  if (taskNames.length === 0 && work === undefined) return undefined;
  checkTaskFunctions(action, internalsOf(machine), work);
  return (member) => {
    const functions = taskNames.map((name) => [
      name,
      (input: unknown, task: TaskContext) =>
        work[name]?.(input, { ...task, member }),
    ]);
    void (member as AnyDefinedGroup).work(
      Object.fromEntries(functions) as never,
    );
  };
}

/** The frame size stays at its default, because all hosts must agree on it. */
const TRANSPORT: WebSocketTransportOptions = {
  idleMs: 2_000,
  tuning: {
    keepaliveMs: 500,
    // The other object may have to be started first.
    dialTimeoutMs: 5_000,
    maxQueueBytes: 16 * MIB,
    maxReceiveBytes: 16 * MIB,
    maxInbound: 128,
  },
};

type PeerAccess = Pick<DurableSettings, "secrets" | "transport">;

const PRIVATE_ACCESS: PeerAccess = {
  secrets: undefined,
  transport: { ...TRANSPORT, insecure: true },
};

function publicAccess({ secret }: DurableOptions, action: string): PeerAccess {
  if (secret !== undefined) {
    const { secrets } = resolveLinkOptions({ secret });
    return { secrets, transport: { ...TRANSPORT, secret } };
  }
  throw new TypeError(
    `${action}: secret is missing, so anyone could change the data. Store it with \`wrangler secret put\`, and pass the options as a function of env`,
  );
}

/** The defaults leave most of an object's memory to the state machine. */
function withDefaults(
  options: DurableOptions,
  action: string,
): DurableSettings["member"] {
  const { deployment, log, recovery, tuning } = options;
  if (tuning?.leaseReads === true) {
    throw new RangeError(
      `${action}: tuning.leaseReads is unsafe, because the clock of Workers can lag behind`,
    );
  }
  return {
    deployment,
    log,
    recovery,
    limits: {
      ...DURABLE_LIMITS,
      ...withoutUndefined(options.limits),
    },
    sessions: {
      maxRetiredClients: 10_000,
      maxResults: 16_384,
      maxResultBytes: 4 * MIB,
      ...withoutUndefined(options.sessions),
    },
    // After each hibernation, a member replays the log since its snapshot.
    snapshots: {
      entries: 1_000,
      bytes: 4 * MIB,
      trailing: 500,
      ...withoutUndefined(options.snapshots),
    },
    tuning: {
      maxInflightBytes: 2 * MIB,
      maxUncommittedBytes: 4 * MIB,
      maxCommittedBytes: MIB,
      maxTailBytes: 2 * MIB,
      ...withoutUndefined(tuning),
    },
  };
}

/** An explicit `undefined` must not fall back to the server default. */
function withoutUndefined<T extends object>(options: T | undefined): T {
  const given = Object.entries(options ?? {}).filter(([, value]) =>
    value !== undefined
  );
  return Object.fromEntries(given) as T;
}

function findNamespace(
  env: object,
  binding: string,
  action: string,
): Namespace {
  const namespace = Reflect.get(env, binding);
  if (typeof namespace?.idFromName === "function") return namespace;
  throw new TypeError(
    `${action}: env.${binding} is not a Durable Object binding. Add it to durable_objects.bindings of the Worker, or set the option binding`,
  );
}
