/**
 * Starts the catalog's own group on a host, and connects the catalog's parts.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  callback,
  copyOptions,
  ofType,
  parseOptions,
} from "../codec/options.ts";
import { isRaftError, RaftError } from "../contracts/errors.ts";
import { LocalHost } from "../host/local_host.ts";
import type { GroupFor } from "../host/raft_group.ts";
import type { RaftHost } from "../host/raft_host.ts";
import { GROUP_OPTIONS, resolveMembers } from "../host/settings.ts";
import { KvMachine } from "../machines/kv/machine.ts";
import { runDetached } from "../util/async_context.ts";
import { checkCopy } from "../util/copies.ts";
import { isObject } from "../util/is_object.ts";
import { noop } from "../util/tasks.ts";
import { CallSteps } from "./calls/call_steps.ts";
import { LocalCatalog } from "./catalog.ts";
import type { HostCatalog } from "./host_catalog.ts";
import { CATALOG_GROUP, ISSUED_ABOVE } from "./list/entries.ts";
import { Moves } from "./moves.ts";
import {
  LocalGroups,
  type LocalGroupsOptions,
} from "./reconcile/local_groups.ts";
import { addResponders } from "./responders.ts";
import { runRollbacks } from "./rollbacks.ts";
import type { Catalog, CatalogOptions } from "./types.ts";

const { group: _, ...OWN_GROUP_OPTIONS } = GROUP_OPTIONS;
/**
 * The catalog does not share the host's quota, because deleting a group, which
 * makes room, begins with a write to the catalog. Its own is lower than this
 * if the process is short of memory.
 */
const MAX_CATALOG_QUOTA = 1 << 30;

const OPTIONS = z.strictObject({
  ...OWN_GROUP_OPTIONS,
  machine: z.optional(
    ofType<KvMachine>(
      "a KvMachine for the catalog's own group. The named groups get their machines from `newMachine`",
      (value) =>
        isObject(value) && typeof value.changed === "function" &&
        typeof value.entries === "function",
    ),
  ),
  newMachine: callback(),
  groupOptions: z.optional(callback()),
  onStart: z.optional(callback()),
  onProblem: z.optional(callback()),
});

/**
 * Starts a catalog: a replicated list of named groups that you create and
 * delete at runtime, for example one per tenant.
 *
 * Call it on every host, including witnesses. Each host then runs the listed
 * groups, and resumes them after a restart. The catalog itself is group 1 and
 * numbers its groups from 1,000,001, so the numbers in between are free for
 * your own groups.
 *
 * See `docs/guides/multi-raft.md`.
 *
 * @typeParam C The machine's commands. All type parameters are inferred from
 * `newMachine`.
 * @typeParam R The results of its commands.
 * @typeParam Q Its queries.
 * @typeParam A The answers to its queries.
 * @typeParam E The events of its change feed.
 * @typeParam M The machine itself, as `onStart` receives it.
 * @param host A host from `RaftHost.start`. Stopping it also stops the catalog.
 * @param options `members` lists the hosts' addresses, and `newMachine` creates
 * the machine each time a group starts.
 * @returns The catalog, once its own member runs. Its `ready` promise resolves
 * once the host runs the current groups.
 * @throws {TypeError | RangeError} If an argument is invalid.
 * @throws {RaftError} The codes of `RaftHost.startGroup`, or `corrupt` if the
 * storage has a catalog's groups but has lost the catalog itself.
 *
 * @example Create a group for a tenant
 * ```ts
 * import { RaftHost } from "@balsa/raft";
 * import { startCatalog } from "@balsa/raft/catalog";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *
 * await using host = await RaftHost.start({
 *   deployment: "shop",
 *   address: "a:1",
 *   storage: new MemoryStorage(),
 *   transport: new MemoryNetwork().transport(),
 * });
 * const catalog = await startCatalog(host, {
 *   members: ["a:1"],
 *   newMachine: () => new KvMachine(),
 * });
 * const tenant = await catalog.create("acme");
 * await tenant.propose({ type: "put", key: "plan", value: Uint8Array.of(1) });
 * ```
 */
export async function startCatalog<
  C,
  R,
  Q = void,
  A = unknown,
  E = C,
  M = unknown,
>(
  host: RaftHost,
  options: CatalogOptions<C, R, Q, A, E, M>,
): Promise<Catalog<GroupFor<C, R, Q, A, E>>> {
  const action = "Cannot start a catalog";
  checkCopy(action, host);
  if (!(host instanceof LocalHost)) {
    throw new TypeError(`${action}: the host must come from RaftHost.start()`);
  }
  options = copyOptions(options, OPTIONS.shape);
  const { limits: { timeoutMs } } = parseOptions(action, OPTIONS, options);
  host.directory.expectCatalog();
  const stored = host.groups();
  const orphan = stored.find((group) => group > ISSUED_ABOVE);
  if (orphan !== undefined && !stored.includes(CATALOG_GROUP)) {
    throw new RaftError(
      "corrupt",
      `${action}: the storage has lost group 1, which lists the other groups. If it was restored from the backup of a single named group, restore a backup of the whole cluster instead, or pass that group's backup to catalog.create() in a new cluster. Otherwise, replace this member. If the other members have no quorum, create a new cluster from a group in this storage: balsa force-new-cluster DIR --group number:${orphan} --id ID --deployment NAME --as-group 1`,
    );
  }
  const { groupOptions, newMachine, onProblem, onStart, ...own } = options;
  const { machine = new KvMachine() } = own;
  const moved = host.isMoved ? resolveMembers(own).members : undefined;
  const group = CATALOG_GROUP;
  const maxStateBytes = own.limits?.maxStateBytes ??
    Math.min(MAX_CATALOG_QUOTA, host.memory.affordableBytes);
  const limits = { ...own.limits, maxStateBytes };
  host.exemptFromQuota(group);
  const catalog = await host.startQuiescingGroup({
    ...own,
    group,
    limits,
    machine,
  });
  const program = { groupOptions, moved, newMachine, onProblem, onStart };
  // The catalog never looks into a command or an answer, so it ignores their types.
  const untyped = { ...program, host, catalog, machine } as LocalGroupsOptions;
  const started: unknown = runDetached(() => assemble(untyped, timeoutMs));
  return started as Catalog<GroupFor<C, R, Q, A, E>>;
}

/** Builds the parts from the bottom up, and starts their background work. */
function assemble(
  options: LocalGroupsOptions,
  timeoutMs: number,
): LocalCatalog {
  const { host } = options;
  const { promise: ready, reject, resolve } = Promise.withResolvers<void>();
  ready.catch(noop);
  const groups = new LocalGroups(options);
  const steps = new CallSteps(groups, timeoutMs);
  const catalog = new LocalCatalog(steps, ready);
  const moves = new Moves(steps);
  addResponders(groups, moves);
  const started: HostCatalog = { catalog, groups, moves };
  host.directory.publish(started);
  void runRollbacks(steps);
  groups.run(resolve).catch((error) => {
    // An unreadable record has already stopped the member.
    if (!isRaftError(error, "unsupportedFormat")) throw error;
  });
  void catalog.member.closed.then(({ code, message }) =>
    reject(new RaftError(code, message))
  );
  return catalog;
}
