/**
 * Starts a member with one call, with its log on disk and connections over TCP.
 * Members on different servers also need a shared `secret` or TLS.
 *
 * The write-ahead log and TCP are loaded on demand, but a bundle without code
 * splitting contains both. If you bring your own storage and transport,
 * `RaftHost` from `@balsa/raft` keeps them out of the bundle.
 *
 * @example A group of one member; list three to survive the loss of a server
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startMember } from "@balsa/raft/member";
 * import assert from "node:assert/strict";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * await using member = await startMember({
 *   address: "127.0.0.1:7181", // different on each server
 *   members: ["127.0.0.1:7181"],
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 *   machine: newCounter(),
 * });
 * assert.equal(await member.commands.increment(), 1);
 * ```
 *
 * @module
 */
import * as z from "zod/mini";
import type { TcpTransportOptions } from "../../transports/tcp/mod.ts";
import type { AdminServerOptions } from "../admin/server.ts";
import {
  copyOptions,
  ofType,
  type OptionShape,
  parseOptions,
} from "../codec/options.ts";
import { RaftError } from "../contracts/errors.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { Storage } from "../contracts/storage.ts";
import type { Transport } from "../contracts/transport.ts";
import type { MemberAddress, MemberId } from "../core/types.ts";
import { numberedByAddress, witnessesIn } from "../host/initial_members.ts";
import type { DnsMembers, ListedMember } from "../host/options.ts";
import type { GroupFor } from "../host/raft_group.ts";
import type { HostUse } from "../host/local_host.ts";
import { resolveMembers } from "../host/settings.ts";
import type { RestoreAtStart } from "../recovery/restore/restore_at_start.ts";
import { isRecord } from "../util/is_object.ts";
import { onStopRequest } from "../util/signals.ts";
import {
  MEMBER_OPTIONS,
  MEMBER_RECOVERY,
  type MemberOptions,
  startWithParts,
} from "./start_member.ts";

export type { AdminServerOptions, MemberOptions };
export { type ExitCode, exitWithError } from "./exit.ts";
export { drainable } from "./drainable.ts";
export { reloadable } from "./reloadable.ts";
export { shutDownOnSignal, type ShutdownOptions } from "./shutdown.ts";
export type { RestoreAtStart } from "../recovery/restore/restore_at_start.ts";

/**
 * Options of {@linkcode startMember}.
 *
 * For the inherited ones, such as `id`, `log`, `limits` and `tuning`, see
 * `docs/reference/options.md`.
 *
 * @typeParam C Commands of the machine
 * @typeParam R Results of commands
 * @typeParam Q Queries
 * @typeParam A Answers to queries
 * @typeParam E Events of the change feed
 */
export interface ServerMemberOptions<C, R, Q, A, E = C>
  extends Omit<MemberOptions<C, R, Q, A, E>, "storage" | "transport"> {
  // The first three are redeclared because API pages omit inherited options.
  /**
   * The `host:port` at which the other members reach this one, or a URL for the
   * WebSocket transport. It cannot be `0.0.0.0`; use `tcp.listen` to listen on
   * another address.
   *
   * Required for the first start and with `recovery.moved`, unless `id` selects
   * an entry of `members`. Later starts default to the stored address.
   */
  readonly address?: string | undefined;
  /**
   * The addresses of all members, including this one, or `{ dns, expect }` to
   * look them up in DNS. Pass the same value to every member, and list a
   * witness as `{ address, role: "witness" }`. With `id`, the first address is
   * that of member 1, and so on, unless the entries have ids.
   *
   * A new group elects its first leader only after all of them have started.
   * From then on, the stored membership applies, so editing the list does not
   * remove a member. See `docs/deployment/clustering.md`.
   */
  readonly members?:
    | readonly (string | ListedMember)[]
    | DnsMembers
    | undefined;
  /**
   * The state machine to replicate, which only a witness may omit. Pass a new
   * instance for each start: call the function that `defineMachine` returns, or
   * construct a class such as `KvMachine`.
   */
  readonly machine?: ExtendedMachine<C, R, Q, A, E> | undefined;
  /**
   * The directory for the write-ahead log and the snapshots. Set either this
   * option or `storage`. Each member needs its own directory. A path with kept
   * quotes, a carriage return or an unexpanded `~` is refused.
   */
  readonly directory?: string | undefined;
  /**
   * The secret that all members share, with at least 32 random bytes, for
   * example from `openssl rand -hex 32`. It authenticates the members and
   * encrypts their traffic. A member that other servers can reach
   * starts only with `secret`, `tcp.tls` or `tcp.insecure`. Without these, a
   * member admits only processes of its own account, which share the file
   * `~/.balsa-secret`.
   *
   * To replace the secret without downtime, pass a list of two, or a function
   * that is called for every connection (see `docs/deployment/security.md`).
   * `undefined` is refused without `tcp.insecure`, because it is the value of a
   * missing environment variable.
   */
  readonly secret?: TcpTransportOptions["secret"];
  /**
   * Options for the connections to the other members. Set `listen` if they
   * reach this member at another address, for example in a container.
   */
  readonly tcp?: Omit<TcpTransportOptions, "secret"> | undefined;
  /**
   * Serves the dashboard, health checks, metrics and admin API over HTTP. The
   * server starts before the member has an id, and stops with it. If your
   * program has its own server, mount `adminApp` there instead.
   */
  readonly admin?: AdminServerOptions | undefined;
  /** Storage to use instead of the write-ahead log in `directory`. */
  readonly storage?: Storage | undefined;
  /** Transport to use instead of TCP. */
  readonly transport?: Transport | undefined;
  /** Options for a start after a move or an incident. */
  readonly recovery?:
    | MemberOptions<C, R, Q, A, E>["recovery"] & {
      /**
       * Restores this member's data from a backup, like `balsa restore`. Once that
       * is done, the option does nothing, so you can pass it at every start. It
       * also finishes an interrupted restore. A storage with any other data is
       * refused.
       *
       * The backup becomes a new cluster with the name `deployment`, which must
       * differ from the old name. Start all of its `members` with the same
       * backup, except witnesses: they start empty and join, which requires a
       * list without ids.
       */
      readonly restore?: RestoreAtStart | undefined;
    }
    | undefined;
}

const ACTION = "Cannot start a member";

/**
 * Accepts any object, for options that a lazily loaded module validates later.
 * The error omits the value, which may contain secrets.
 */
function anObject<T>(): z.ZodMiniType<T, T> {
  return ofType("an object", isRecord, "is not an object");
}

// The transport and the storage check the options that are passed on to them.
const OPTIONS = z.strictObject(
  {
    ...MEMBER_OPTIONS,
    directory: z.optional(z.string()),
    secret: z.optional(z.custom<TcpTransportOptions["secret"]>()),
    tcp: z.optional(anObject<Omit<TcpTransportOptions, "secret">>()),
    admin: z.optional(anObject<AdminServerOptions>()),
    storage: z.optional(MEMBER_OPTIONS.storage),
    transport: z.optional(MEMBER_OPTIONS.transport),
    recovery: z.prefault(
      z.strictObject({
        ...MEMBER_RECOVERY,
        restore: z.optional(z.custom<RestoreAtStart>()),
      }),
      {},
    ),
  } satisfies OptionShape<
    ServerMemberOptions<unknown, unknown, unknown, unknown>
  >,
);

type Settings = z.output<typeof OPTIONS>;

/**
 * Starts this process's member of a replicated group, with its log on disk and
 * connections over TCP.
 *
 * You can pass the same options at every start. A member that has data resumes
 * from it. A new member without an `id` waits until it can join the running
 * group, or bootstrap one with all other `members`. It logs what it is waiting
 * for and never times out, but `signal` cancels the wait.
 *
 * Every member accepts commands and queries. A command resolves once a quorum
 * has flushed it to disk, and queries are linearizable by default. Calls time
 * out after `limits.timeoutMs`.
 *
 * See `docs/getting-started/quick-start.md` and `docs/reference/options.md`.
 *
 * @typeParam C The machine's commands. All type parameters are inferred from
 * `machine`.
 * @typeParam R The results of its commands.
 * @typeParam Q Its queries.
 * @typeParam A The answers to its queries.
 * @typeParam E The events of its change feed.
 * @param options Usually `address`, `members`, `machine` and `directory`. An
 * address other than loopback also needs `secret` or `tcp.tls`.
 * @returns The running member. Its `ready` promise resolves once it has caught
 * up, and `stop()` stops everything that this call started.
 * @throws {TypeError | RangeError} If an option is missing or invalid.
 * @throws {RaftError} `docs/reference/errors.md` explains the codes:
 *
 * - `locked`: another process uses the directory.
 * - `listenFailed`: the member cannot listen on its address.
 * - `identityMismatch`, `replacedDisk`, `removedMember`: the data is not this
 *   member's, or the member was removed.
 * - `corrupt`, `diverged`, `logConflict`, `unsupportedFormat`,
 *   `storageFailed`: the data cannot be used.
 * - `machineFailed`: the state machine threw.
 * - `stopped`: the process is PID 1, as in a container, and received SIGTERM or
 *   SIGINT during a start without `signal`.
 * @throws {ToolError} If `recovery.restore` is refused. The data is unchanged.
 * `@balsa/raft/recovery` exports this class.
 *
 * @example A durable counter
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { startMember } from "@balsa/raft/member";
 * import { mkdtempSync } from "node:fs";
 * import { tmpdir } from "node:os";
 *
 * const newCounter = defineMachine({
 *   state: { total: 0 },
 *   commands: { increment: { run: (state) => ++state.total } },
 * });
 * await using member = await startMember({
 *   address: "127.0.0.1:7184",
 *   members: ["127.0.0.1:7184"], // Three in production
 *   machine: newCounter(),
 *   directory: mkdtempSync(`${tmpdir()}/balsa-`),
 * });
 * console.log(await member.commands.increment()); // 1
 * ```
 */
export async function startMember<C, R, Q = void, A = unknown, E = C>(
  options: ServerMemberOptions<C, R, Q, A, E>,
): Promise<GroupFor<C, R, Q, A, E>> {
  options = copyOptions(options, OPTIONS.shape);
  const settings = parseOptions(ACTION, OPTIONS, options, {
    owner: "the option `tcp`",
    names: ["insecure", "listen", "memberNames", "tls"],
  });
  const { machine } = options;
  checkRestore(settings);
  const serve = settings.admin &&
    (await import("../admin/server.ts")).prepareServer(
      settings.admin,
      settings,
    );
  const [storage, transport] = await Promise.all([
    createStorage(settings),
    createTransport(settings),
  ]);
  const hooks = { open: await prepareRestore(settings, storage), serve };
  const start = (signal: AbortSignal | undefined) =>
    startWithParts({ ...settings, signal, storage, transport }, machine, hooks);
  const isInit = Reflect.get(globalThis, "process")?.pid === 1;
  return await (isInit && settings.signal === undefined
    ? startAsInit(start)
    : start(settings.signal));
}

/**
 * Aborts startup on SIGTERM or SIGINT. PID 1 ignores signals that have no
 * listener, and `shutDownOnSignal` is installed only after startup, which can
 * wait for other servers indefinitely.
 */
async function startAsInit<Started extends { stop(): Promise<void> }>(
  start: (signal: AbortSignal) => Promise<Started>,
): Promise<Started> {
  const stopping = new AbortController();
  const ignoreSignals = onStopRequest((name) =>
    stopping.abort(new RaftError("stopped", `${ACTION}: received ${name}`))
  );
  try {
    const member = await start(stopping.signal);
    if (stopping.signal.aborted) await member.stop();
    stopping.signal.throwIfAborted();
    return member;
  } finally {
    ignoreSignals();
  }
}

/** Returns the given storage, or else a write-ahead log. */
async function createStorage(settings: Settings): Promise<Storage> {
  const { directory, storage } = settings;
  if (storage !== undefined) {
    if (directory === undefined) return storage;
    // The caller expects data on disk, but `storage` may be in-memory.
    throw new RangeError(
      `${ACTION}: \`directory\` cannot be combined with \`storage\`. Leave out \`storage\` to keep the data in the directory`,
    );
  }
  if (directory === undefined) {
    throw new TypeError(
      `${ACTION}: the option \`directory\` is missing. Set it to the path of the member's data directory`,
    );
  }
  const { WalStorage } = await import("../../storage/wal/mod.ts");
  return new WalStorage({ directory });
}

/** Returns the function that restores and opens the storage, if one is needed. */
async function prepareRestore(
  settings: Settings,
  storage: Storage,
): Promise<HostUse["open"]> {
  const { deployment, directory, group, recovery: { restore } } = settings;
  if (restore === undefined) return undefined;
  // `checkRestore` has refused a restore without an id.
  const { id = 0, members } = recoveredMember(settings);
  const { restoreAtStart } = await import(
    "../recovery/restore/restore_at_start.ts"
  );
  const member = { deployment, directory, group, id, members, storage };
  return restoreAtStart(member, restore);
}

/** Returns the given transport, or else one over TCP. */
async function createTransport(settings: Settings): Promise<Transport> {
  const { secret, tcp, transport } = settings;
  if (transport !== undefined) {
    if (tcp === undefined && !("secret" in settings)) return transport;
    const name = tcp === undefined ? "secret" : "tcp";
    throw new RangeError(
      `${ACTION}: \`${name}\` cannot be combined with \`transport\`. Set it in the options of the transport`,
    );
  }
  if (tcp !== undefined && "secret" in tcp) {
    throw new TypeError(
      `${ACTION}: there is no option "tcp.secret". Did you mean "secret"?`,
    );
  }
  const { TcpTransport } = await import("../../transports/tcp/mod.ts");
  const { TCP_OPTIONS } = await import("../../transports/tcp/options.ts");
  const copy = copyOptions(tcp, TCP_OPTIONS.shape);
  // The transport refuses `secret: undefined`, which usually comes from a
  // missing environment variable. Only `insecure` makes the secret optional.
  const isOmitted = !("secret" in settings) ||
    secret === undefined && copy?.insecure === true;
  return new TcpTransport(isOmitted ? copy : { ...copy, secret });
}

/** @throws {RangeError} If other options keep the member from restoring. */
function checkRestore(settings: Settings): void {
  const { address, join, recovery } = settings;
  if (recovery.restore === undefined) return;
  const { id, members } = recoveredMember(settings);
  const refuse = (why: string) => {
    throw new RangeError(`${ACTION} with \`recovery.restore\`: ${why}`);
  };
  if (join) refuse("`join` is true, but a restore starts a new cluster");
  const isWitness = settings.machine === undefined ||
    witnessesIn(resolveMembers(settings).seeds).some((witness) =>
      witness.address === address
    );
  if (isWitness) {
    refuse(
      "a witness, or a member without a `machine`, has no data to restore. Start a witness with an empty directory and without this option",
    );
  }
  if (witnessesIn(members).length > 0) {
    refuse(
      "`members` has ids and a witness. Leave out the ids, or add the witness afterwards with changeMembership()",
    );
  }
  if (!members.some((member) => member.id === id)) {
    const own = id === undefined ? `the address "${address}"` : `member ${id}`;
    refuse(`\`members\` is not a list that contains ${own}`);
  }
}

/**
 * Numbers the members of a restored cluster like those of a new one. Witnesses
 * without ids are left out, because they join once the cluster runs.
 */
function recoveredMember(
  settings: Settings,
): { id: MemberId | undefined; members: readonly MemberAddress[] } {
  const { members: listed = [], seeds = [] } = resolveMembers(settings);
  const withData = "dns" in seeds
    ? []
    : seeds.filter(({ role }) => role !== "witness");
  const members = [...listed, ...numberedByAddress(withData)];
  const own = members.find(({ address }) => address === settings.address);
  return { id: settings.id ?? own?.id, members };
}
