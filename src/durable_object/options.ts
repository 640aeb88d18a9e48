/**
 * The options of members in Durable Objects.
 *
 * @module
 */
import type { LinkOptions } from "../../transports/websocket/mod.ts";
import type { TaskFunctions } from "../contracts/named_calls.ts";
import type { ExtendedMachine } from "../contracts/state_machine.ts";
import type { Term } from "../core/types.ts";
import type { ListedMember } from "../host/options.ts";
import type { GroupFor } from "../host/raft_group.ts";
import type { MemberOptions } from "../member/start_member.ts";

/**
 * The options that groups and witnesses share. Those of `startMember` have
 * smaller defaults here, which fit the 128 MB of an object:
 *
 * - `limits`: `maxStateBytes` is 19 MiB, `maxEntryBytes` and `maxFeedBytes` are
 *   1 MiB, `maxPendingBytes` is 4 MiB, and `maxPendingCount` and
 *   `maxPendingReads` are 4,096.
 * - `sessions` keeps 10,000 retired clients, and 16,384 results of up to 4 MiB.
 * - `snapshots` are taken every 1,000 entries or 4 MiB, with 500 trailing entries.
 * - `tuning`: `maxInflightBytes` and `maxTailBytes` are 2 MiB,
 *   `maxUncommittedBytes` is 4 MiB, and `maxCommittedBytes` is 1 MiB.
 *   `heartbeatTicks` is 2, except for a witness.
 *
 * An object may have 10,000 timers at once, of which a member needs only a few. If
 * your code takes the rest, the member stops with `invariantBroken`, and a later
 * call restarts it. See also `docs/deployment/edge.md`.
 */
export interface DurableOptions extends
  Pick<
    MemberOptions<unknown, unknown, unknown, unknown>,
    | "deployment"
    | "limits"
    | "log"
    | "recovery"
    | "sessions"
    | "snapshots"
    | "tuning"
  > {
  /**
   * The name under which the Worker's configuration binds the class `Member`.
   *
   * @default {"MEMBER"}
   */
  readonly binding?: string | undefined;
  /**
   * The secret that all members share, with at least 32 random bytes. It is
   * required if servers can reach the objects.
   */
  readonly secret?: LinkOptions["secret"];
}

/** Options of {@linkcode durableGroup}. */
export interface DurableGroupOptions<C, R, Q, A, E = C> extends DurableOptions {
  /**
   * The names of the objects, and the `wss://` URLs of any servers. A name is
   * one of Cloudflare's location hints, optionally with a number: `"weur"`,
   * `"weur-2"`. A new entry joins the running group. A member whose entry you
   * delete stays in the group until you call `removeMember`.
   *
   * The hints are `wnam`, `enam`, `weur`, `eeur`, `apac`, `apac-ne`, `apac-se`,
   * `oc`, `sam`, `afr` and `me`. Cloudflare serves the last three from nearby
   * regions. For example, `sam` runs in `enam`, so a group with both can lose its
   * majority in one outage.
   */
  readonly members: readonly string[];
  /** Creates an empty state machine, as the result of `defineMachine` does. */
  readonly machine: () => ExtendedMachine<C, R, Q, A, E>;
  /**
   * The `wss://` URL at which the Worker passes requests to `fetch` of the
   * group. Servers list an object as this URL, a slash and the object's name.
   * An object keeps the address with which it has joined, even if this option
   * changes.
   *
   * @default {none: only the Worker can reach the objects}
   */
  readonly url?: string | undefined;
  /**
   * The argument of `member.work` in each object: a function for each of the
   * machine's `tasks`. It is required if the machine has any. The second argument of
   * a function also holds the object's `member`, for reading the state. The objects
   * stay awake while a task runs, and hibernate until the next one is due.
   *
   * If a deployment or an eviction interrupts an attempt, alarms restart the objects
   * within 10 seconds, and the task runs again. Servers in the same group call
   * `member.work` themselves.
   */
  readonly work?:
    | NoInfer<TaskFunctions<Q, { readonly member: GroupFor<C, R, Q, A, E> }>>
    | undefined;
  /**
   * Runs in the object that leads, like `whileLeading` of a member. With this
   * option, the objects never hibernate, so the work fails over even without
   * incoming calls. If the function throws, the error is logged and it runs
   * again after a second.
   */
  readonly whileLeading?:
    | ((
      member: NoInfer<GroupFor<C, R, Q, A, E>>,
      signal: AbortSignal,
      term: Term,
    ) => unknown)
    | undefined;
}

/** Options of {@linkcode durableWitness}. */
export interface DurableWitnessOptions extends DurableOptions {
  /** The secret of the servers, with at least 32 random bytes. */
  readonly secret: LinkOptions["secret"];
  /**
   * The same list as on the servers: their URLs, and this Worker as
   * `{ address, role: "witness" }`.
   */
  readonly members: readonly (string | ListedMember)[];
  /**
   * The address of this witness in `members`.
   *
   * @default {that of the only witness}
   */
  readonly address?: string | undefined;
  /**
   * Where Cloudflare should create the object, such as `"enam"`. Choose a
   * region without a server.
   *
   * @default {near the server that connects first}
   */
  readonly locationHint?: string | undefined;
}
