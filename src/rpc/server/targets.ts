/**
 * Finds the member that serves a request: the app's only one, or that of a
 * catalog's named group.
 *
 * @module
 */
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import {
  accessOf,
  type CatalogAccess,
  type MemberAccess,
  type RpcGroup,
} from "../../host/access.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { isInstance } from "../../util/realm.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import { AdmittedCalls } from "./admitted_calls.ts";
import { asRetryable } from "./calls.ts";
import type { FeedMember } from "./feeds.ts";
import { TIMEOUT_MS } from "../protocol.ts";

export interface ServedMember extends FeedMember {
  readonly calls: AdmittedCalls;
}

/** Where the calls of one request go. */
export interface RpcTarget {
  /** The name of a catalog's group, as the caller has sent it. */
  readonly group?: string;
  /** Call it only after `authorize`: it reveals whether the group exists. */
  open(timeoutMs?: number): ServedMember | Promise<ServedMember>;
}

export function toServed(
  member: AnyGroup,
  access: MemberAccess,
  { isReplaceable = false }: { isReplaceable?: boolean } = {},
): ServedMember {
  const calls = new AdmittedCalls(member, access, isReplaceable);
  return { ...access, calls, group: member as RpcGroup };
}

/**
 * Looks up the groups of a catalog. It caches nothing by name, so unknown and
 * deleted groups cost no memory.
 */
export class NamedTargets {
  readonly #access: CatalogAccess;
  readonly #canServe: (member: MemberAccess) => boolean;
  readonly #served = new WeakMap<AnyGroup, ServedMember>();

  constructor(
    access: CatalogAccess,
    canServe: (member: MemberAccess) => boolean,
  ) {
    this.#access = access;
    this.#canServe = canServe;
  }

  /** The calls of a request share one lookup. */
  select(group: string): RpcTarget {
    let opened: Promise<ServedMember> | undefined;
    const open = (timeoutMs = TIMEOUT_MS) =>
      opened ??= this.#open(group, Math.min(Math.ceil(timeoutMs), TIMEOUT_MS));
    return { group, open };
  }

  async #open(name: string, timeoutMs: number): Promise<ServedMember> {
    const catalog = this.#access.findCatalog();
    const local = catalog?.get(name);
    const served = local && this.#serve(local);
    if (served && served.runner.fence === undefined) return served;
    if (!catalog || !accessOf(catalog.member)?.lifecycle.isReady) {
      throw new RaftError("noLeader", "The catalog has not caught up yet");
    }
    // Ask a quorum before failing for good: this host may have missed the
    // creation of the group, or the replacement of a fenced group.
    const member = await catalog.open(name, { timeoutMs }).catch((error) => {
      if (isRaftError(error, "groupMoved")) throw error;
      if (isRaftError(error)) throw asRetryable(error);
      if (isInstance(error, RangeError)) return undefined; // an invalid name
      throw error;
    });
    if (member !== undefined) return this.#serve(member);
    throw new RaftError("unknownGroup", "The catalog has no such group");
  }

  #serve(member: AnyGroup): ServedMember {
    return this.#served.getOrInsertComputed(member, () => {
      const access = accessOf(member);
      if (access !== undefined && this.#canServe(access)) {
        return toServed(member, access, { isReplaceable: true });
      }
      throw new RaftError(
        "unknownCommand",
        "Cannot call the group: its machine differs from the one that rpcApp serves",
      );
    });
  }
}

/**
 * Refuses calls while the member replays its log and checks its release. That can
 * take seconds, and another member could serve them meanwhile.
 */
export async function checkStarted(
  { core, group, host, lifecycle }: ServedMember,
  timeoutMs: number = TIMEOUT_MS,
): Promise<void> {
  // A hibernating member starts only when it is called, so failing over would
  // just find another member that is not ready.
  const canHibernate = host.clock.planWakeUp !== undefined;
  if (lifecycle.isReady || lifecycle.stopped !== null || canHibernate) return;
  // No other member can serve a call before the only voter does, so the call waits.
  const { voters } = core.conf;
  if (voters.length === 1 && voters[0] === group.id) {
    const waitMs = Math.min(timeoutMs, TIMEOUT_MS);
    await within(group.ready, waitMs, { clock: host.clock }).catch(noop);
    if (lifecycle.isReady) return;
  }
  throw new RaftError("noLeader", "The member has not caught up yet");
}
