/**
 * What a Worker exports and calls: the class of the objects, the route for the
 * sockets of servers, and the client.
 *
 * @module
 */
import { authorizedAddress } from "../../transports/websocket/token.ts";
import { MAX_VALUE_BYTES } from "../codec/value_size.ts";
import { isRaftError } from "../contracts/errors.ts";
import { internalsOf } from "../contracts/machine_internals.ts";
import type { AnyGroup, GroupFor } from "../host/raft_group.ts";
import { systemClock } from "../util/clock.ts";
import { describeFound } from "../util/describe_value.ts";
import { createDurableClient, type DurableClient } from "./durable_client.ts";
import { MemberObject } from "./member_object.ts";
import type { DurableGroupOptions, DurableWitnessOptions } from "./options.ts";
import { isUpgrade, type ObjectState } from "./platform.ts";
import {
  type DurableSettings,
  groupSettings,
  witnessSettings,
} from "./settings.ts";

/**
 * A Durable Object that runs one member. The member owns the object's alarm.
 */
export interface DurableMember<Env, Group> {
  /** Type-only brand that `wrangler types` requires of a bound class. */
  readonly __DURABLE_OBJECT_BRAND: never;
  /** The bindings of the Worker. */
  readonly env: Env;
  /**
   * Starts the member if necessary. A subclass can use it for everything that
   * the client does not offer, such as `watch()`, `backup()` and `explain()`.
   */
  member(): Promise<Group>;
  /**
   * Accepts the sockets of other members, and responds with 404 to anything
   * else. Subclasses must delegate unknown requests to it.
   */
  fetch(request: Request): Promise<Response>;
  /** Called by the platform when the machine has work. */
  alarm(): Promise<void>;
}

/** The members that a Worker runs. */
export interface DurableMembers<Env, Group = AnyGroup> {
  /** Export a subclass, and bind it as a Durable Object with SQLite storage. */
  readonly Member: new (
    state: ObjectState,
    env: Env,
  ) => DurableMember<Env, Group>;
  /**
   * Routes a server's WebSocket to the object whose address matches the request
   * path. Responds with 404 for other paths, 426 without an upgrade, and 403 if
   * the token in the URL was not made with the secret for that object. None of
   * these creates or wakes an object. Responds with 503 if the object is
   * overloaded.
   */
  readonly fetch: (request: Request, env: Env) => Promise<Response>;
}

/** The result of {@linkcode durableGroup}. */
export interface DurableGroup<Env, C, R, Q, A, E = C>
  extends DurableMembers<Env, GroupFor<C, R, Q, A, E>> {
  /**
   * Returns a client. This sends nothing, so you can call it for each request.
   *
   * @throws {TypeError | RangeError} If an option or the binding is wrong.
   */
  connect(env: Env): DurableClient<C, R, Q, A>;
}

/**
 * Defines a group whose members are Durable Objects. They bootstrap at the
 * first call. A write resolves when a majority of them has stored it. The
 * module's documentation has an example.
 *
 * @param options The options, or a function that derives them from the Worker's
 * variables and secrets. They are checked at their first use.
 */
export function durableGroup<
  C,
  R,
  Q = void,
  A = unknown,
  E = C,
  Env extends object = object,
>(
  options:
    | DurableGroupOptions<C, R, Q, A, E>
    | ((env: Env) => DurableGroupOptions<C, R, Q, A, E>),
): DurableGroup<Env, C, R, Q, A, E> {
  const getSettings = perEnv((env: Env) =>
    groupSettings(typeof options === "function" ? options(env) : options, env)
  );
  return {
    ...defineMembers(getSettings),
    connect: perEnv((env: Env) => createClient(getSettings(env))),
  };
}

/**
 * Defines a witness in a Durable Object, so that a group of two servers
 * survives the loss of either. It votes, but never receives the content of a
 * command. It hibernates while the group is idle, if the servers' transports
 * have `idleMs`.
 *
 * @example
 * ```ts
 * import { durableWitness } from "@balsa/raft/durable-object";
 *
 * const witness = durableWitness((env: { RAFT_SECRET: string }) => ({
 *   secret: env.RAFT_SECRET,
 *   members: [
 *     "wss://a.example/raft",
 *     "wss://b.example/raft",
 *     { address: "wss://witness.example/raft", role: "witness" },
 *   ],
 * }));
 * export class Member extends witness.Member {}
 * export default { fetch: witness.fetch };
 * ```
 *
 * @param options As for {@linkcode durableGroup}.
 */
export function durableWitness<Env extends object = object>(
  options: DurableWitnessOptions | ((env: Env) => DurableWitnessOptions),
): DurableMembers<Env> {
  return defineMembers(
    perEnv((env: Env) =>
      witnessSettings(
        typeof options === "function" ? options(env) : options,
        env,
      )
    ),
  );
}

function defineMembers<Env, Group>(
  getSettings: (env: Env) => DurableSettings,
): DurableMembers<Env, Group> {
  return {
    Member: class extends MemberObject<Group> {
      declare readonly __DURABLE_OBJECT_BRAND: never;
      readonly env: Env;

      constructor(state: ObjectState, env: Env) {
        super(state, env, getSettings(env));
        this.env = env;
      }
    },
    fetch: async (request, env) => {
      const { objectAt, objects, secrets } = getSettings(env);
      const { pathname } = new URL(request.url);
      // An object that is no longer listed may still be a member.
      const object = objectAt(
        objects.find((address) => new URL(address).pathname === pathname) ??
          pathname,
      );
      if (secrets === undefined || object === undefined) {
        return new Response("No member has this address\n", { status: 404 });
      }
      if (!isUpgrade(request)) {
        return new Response("Expected a WebSocket\n", { status: 426 });
      }
      // Any call creates the object, so the token must name this object.
      const address = authorizedAddress(request.url, secrets());
      if (!address || `${objectAt(address)?.id}` !== `${object.id}`) {
        return new Response("Wrong secret or address\n", { status: 403 });
      }
      return await object.upgrade().catch((error) => {
        if (!isRaftError(error)) throw error;
        return new Response(`${error.message}\n`, { status: error.httpStatus });
      });
    },
  };
}

function createClient<C, R, Q, A>(
  { machine, member, objectAt, objects }: DurableSettings,
): DurableClient<C, R, Q, A> {
  return createDurableClient({
    clock: systemClock(),
    names: machine && internalsOf(machine()).defined?.names,
    timeoutMs: member.limits?.timeoutMs ?? 10_000,
    maxInputBytes: member.limits?.maxEntryBytes ?? MAX_VALUE_BYTES,
    addresses: objects,
    send: (address, call) => {
      const object = objectAt(address);
      if (object === undefined) throw new Error("No object has this address");
      return object.balsaCall(call);
    },
  });
}

/** Memoizes a function. A Worker usually gets the same `env` for all requests. */
function perEnv<Env extends object, T>(
  create: (env: Env) => T,
): (env: Env) => T {
  const created = new WeakMap<Env, T>();
  return (env) => {
    if (typeof env !== "object" || env === null) {
      throw new TypeError(
        `Cannot find the Durable Objects: env is ${
          describeFound(env)
        }, expected the bindings of the Worker`,
      );
    }
    return created.getOrInsertComputed(env, create);
  };
}
