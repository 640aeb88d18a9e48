/**
 * The services and methods that clients can call.
 *
 * @module
 */
import type { Hono } from "hono";
import { authMethods, type AuthOptions } from "./auth.ts";
import { EtcdError, etcdError, Status } from "./errors.ts";
import { healthMethods, healthRoutes } from "./health.ts";
import { kvMethods } from "./kv.ts";
import { leaseMethods } from "./leases.ts";
import { REQUEST_LIMIT } from "./limits.ts";
import { lockServices } from "./locks.ts";
import { maintenanceMethods, VERSION } from "./maintenance.ts";
import { memberMethods } from "./members.ts";
import { CallMetrics } from "./metrics.ts";
import type {
  Caller,
  Format,
  Method,
  Receiver,
  UnaryMethod,
} from "./service.ts";
import { EtcdStore, type StoreOptions } from "./store.ts";
import { Watches } from "./watch.ts";

/** Settings of {@linkcode Api}. */
export interface ApiOptions extends StoreOptions, AuthOptions {
  /**
   * Returns the URLs at which etcd clients reach a member, such as
   * `http://10.0.0.1:2379`. Default: none are known.
   */
  readonly clientUrls?:
    | ((member: number) => readonly string[] | Promise<readonly string[]>)
    | undefined;
  /**
   * Maximum size of a request in bytes, from 1 KiB to 10 MiB. Larger requests
   * fail with `request is too large`. For more than 6 MiB, start the group with
   * `limits: { maxEntryBytes: MAX_ENTRY_BYTES }`.
   *
   * @default {1_572_864}
   */
  readonly maxRequestBytes?: number | undefined;
  /**
   * Interval between progress notifications for idle watches that have set
   * `progress_notify`, in milliseconds.
   *
   * @default {5_000}
   */
  readonly progressMs?: number | undefined;
  /**
   * How long calls and streams that require a leader wait for an election
   * before they fail, in milliseconds. Allow at least three election timeouts.
   *
   * @default {3_000}
   */
  readonly noLeaderMs?: number | undefined;
  /**
   * The server sends at most two snapshots at a time. When a third is waiting,
   * it aborts transfers that have stalled for this many milliseconds.
   *
   * @default {30_000}
   */
  readonly snapshotStallMs?: number | undefined;
  /**
   * Returns the text of `/metrics` in the Prometheus text format. Default: the
   * result of `EtcdServer.renderMetrics()`.
   */
  readonly metrics?: (() => Promise<string>) | undefined;
}

/** Interval between checks of the leader and of the open streams. */
const CHECK_MS = 500;

/** The conditions under which a stream stays open. */
export interface OpenStream {
  readonly method: Pick<Method, "needsAdmin">;
  readonly needsLeader: boolean;
  readonly token: string | undefined;
}

interface UnaryCall<D> {
  readonly caller: Caller;
  readonly format: Format<D>;
  readonly request: D;
  readonly token: string | undefined;
}

/** The methods of the API on one group. */
export class Api {
  /** See {@linkcode ApiOptions.maxRequestBytes}. */
  readonly maxRequestBytes: number;
  readonly metrics: CallMetrics;
  /** Returns the text of `/metrics`. */
  readonly renderMetrics: () => Promise<string>;
  /** The routes `/health`, `/livez` and `/readyz`. */
  readonly health: Hono;
  readonly #noLeaderMs: number;
  readonly #store: EtcdStore;
  readonly #methods: ReadonlyMap<string, Method>;
  readonly #authenticate: ((password: string) => boolean) | undefined;
  readonly #adminRefusal: string | undefined;
  readonly #authenticateAdmin: ((password: string) => boolean) | undefined;
  /** The open streams, keyed by the function that ends them. */
  readonly #streams = new Map<(error?: unknown) => void, OpenStream>();
  readonly #timer: ReturnType<typeof setInterval>;
  /**
   * Consecutive checks that found no leader. Counting checks rather than time
   * keeps a process pause from looking like a lost leader.
   */
  #checksWithoutLeader = 0;
  #hasJoined = false;

  constructor(options: ApiOptions) {
    const {
      maxRequestBytes = REQUEST_LIMIT.default,
      noLeaderMs = 3_000,
      progressMs = 5_000,
      snapshotStallMs = 30_000,
    } = options;
    this.maxRequestBytes = maxRequestBytes;
    this.#noLeaderMs = noLeaderMs;
    this.#store = new EtcdStore(options);
    this.#authenticate = options.authenticate;
    this.#adminRefusal = options.adminRefusal;
    this.#authenticateAdmin = options.authenticateAdmin;
    const { clientUrls = () => [] } = options;
    const watches = new Watches(this.#store, progressMs);
    const services = {
      "etcdserverpb.Auth": authMethods(this.#store, options),
      "etcdserverpb.Cluster": memberMethods(this.#store, clientUrls),
      "etcdserverpb.Maintenance": maintenanceMethods(
        this.#store,
        snapshotStallMs,
      ),
      "grpc.health.v1.Health": healthMethods(this.#store),
      ...lockServices(this.#store),
      "etcdserverpb.KV": kvMethods(this.#store),
      "etcdserverpb.Watch": { Watch: watches.method },
      "etcdserverpb.Lease": leaseMethods(this.#store),
    };
    this.#methods = new Map(
      Object.entries(services).flatMap(([service, methods]) =>
        Object.entries(methods).map(([name, method]) =>
          [`/${service}/${name}`, method] as const
        )
      ),
    );
    this.metrics = new CallMetrics(this.#methods, () => watches.count);
    this.renderMetrics = options.metrics ?? (() => this.metrics.render());
    this.health = healthRoutes(this.#store);
    this.#timer = setInterval(() => this.#checkStreams(), CHECK_MS);
  }

  /** @throws {EtcdError} `Unimplemented` if there is no such method. */
  findMethod(path: string): Method {
    const method = this.#methods.get(path);
    if (method !== undefined) return method;
    throw new EtcdError(Status.Unimplemented, `${path} is not supported`);
  }

  /**
   * Checks the token of a call, which is the password.
   *
   * @throws {EtcdError} `InvalidArgument` if the token is missing,
   *   `Unauthenticated` if it is wrong, and `PermissionDenied` if the method
   *   needs the administrator's token.
   */
  authorize(
    method: Pick<Method, "isOpen" | "needsAdmin">,
    token: string | undefined,
  ): void {
    if (method.isOpen === true) return;
    if (method.needsAdmin && this.#adminRefusal !== undefined) {
      throw new EtcdError(Status.PermissionDenied, this.#adminRefusal);
    }
    const isAdmin = method.needsAdmin === true
      ? this.#authenticateAdmin
      : undefined;
    if ((this.#authenticate ?? isAdmin) === undefined) return;
    if (token === undefined) throw etcdError("noUserName");
    if (this.#authenticate?.(token) === false) throw etcdError("invalidToken");
    if (isAdmin?.(token) === false) throw etcdError("permissionDenied");
  }

  /** Returns false if {@linkcode authorize} ignores the token of a method. */
  checksToken(
    { isOpen, needsAdmin }: Pick<Method, "isOpen" | "needsAdmin">,
  ): boolean {
    const check = this.#authenticate ?? (needsAdmin && this.#authenticateAdmin);
    return !isOpen && Boolean(check);
  }

  /**
   * Runs a unary call whose request has arrived. It checks the token again,
   * because a client can hold back its request, and a lock can wait forever.
   */
  async respond<D>(
    method: UnaryMethod,
    { caller, format, request, token }: UnaryCall<D>,
  ): Promise<D> {
    this.authorize(method, token);
    let signal: AbortSignal | undefined;
    let forget: (() => void) | undefined;
    const watch = () => {
      const ended = new AbortController();
      const needs = { method, needsLeader: false, token };
      forget = this.opened((error) => ended.abort(error), needs, {});
      return AbortSignal.any([caller.signal, ended.signal]);
    };
    try {
      return await method.respond(format, request, {
        get signal() {
          return signal ??= watch();
        },
      });
    } finally {
      forget?.();
    }
  }

  /** Returns the versions that the gateway reports. */
  version(): Readonly<Record<string, string>> {
    const cluster = `${VERSION.split(".", 2).join(".")}.0`;
    return { etcdserver: VERSION, etcdcluster: cluster };
  }

  /**
   * Returns true if the member has been ready at least once since its start. A
   * witness is never ready, because it has no data.
   */
  hasJoined(): boolean {
    return this.#hasJoined ||= this.#store.group.status().ready &&
      this.#store.role() !== "witness";
  }

  /**
   * @throws {EtcdError} `Unavailable` if this member is cut off from the
   *   leader.
   */
  requireLeader(): void {
    if (this.#isCutOff()) throw etcdError("noLeader");
  }

  /**
   * Returns true if the leader has been missing for longer than an election.
   */
  #isCutOff(): boolean {
    return (this.#checksWithoutLeader - 1) * CHECK_MS >= this.#noLeaderMs &&
      this.#store.group.status().leader === null;
  }

  /**
   * Registers an open stream. Calls `end` if the server stops, the password is
   * no longer valid, or the stream needs a leader and there is none for several
   * seconds. Call the returned function when the stream has ended.
   */
  opened(
    end: (error?: unknown) => void,
    { method, needsLeader, token }: OpenStream,
    receiver: Pick<Receiver<unknown>, "interrupt">,
  ): () => void {
    // A token can be very long, so keep it only if it will be checked.
    const known = this.checksToken(method) ? token : undefined;
    const interrupt = (error?: unknown) => {
      receiver.interrupt?.();
      end(error);
    };
    this.#streams.set(interrupt, { method, needsLeader, token: known });
    return () => this.#streams.delete(interrupt);
  }

  /** Ends all streams. */
  close(): void {
    clearInterval(this.#timer);
    for (const end of this.#streams.keys()) end(etcdError("stopped"));
  }

  #checkStreams(): void {
    for (const [end, { method, token }] of this.#streams) {
      // Passwords can change.
      try {
        this.authorize(method, token);
      } catch (error) {
        end(error);
      }
    }
    const hasLeader = this.#store.group.status().leader !== null;
    this.#checksWithoutLeader = hasLeader ? 0 : this.#checksWithoutLeader + 1;
    if (!this.#isCutOff()) return;
    for (const [end, { needsLeader }] of this.#streams) {
      if (needsLeader) end(etcdError("noLeader"));
    }
  }
}
