/**
 * The services `Cluster`, `Maintenance` and `Auth`, and health checks.
 *
 * @module
 */
import { EtcdError, etcdError } from "./errors.ts";
import type { Message, Reply } from "./messages.ts";
import { type Method, stream, type StreamMethod, unary } from "./service.ts";
import { snapshotChunks } from "./snapshot.ts";
import type { EtcdStore } from "./store.ts";

/**
 * The version of etcd that clients see, and with which `deno task etcd` compares
 * this server. Kubernetes chooses the features that it uses by this number.
 */
export const VERSION = "3.5.30";

/** Maximum number of snapshots at the same time. They need much memory. */
const MAX_SNAPSHOTS = 2;

/** Settings of the services in this file. */
export interface ClusterOptions {
  /**
   * Returns the URLs at which etcd clients reach a member, such as
   * `http://10.0.0.1:2379`. Default: none are known.
   */
  readonly clientUrls?:
    | ((member: number) => readonly string[] | Promise<readonly string[]>)
    | undefined;
  /**
   * Returns true if a password is right. Clients can use any user name. Default:
   * clients need no password.
   */
  readonly authenticate?: ((password: string) => boolean) | undefined;
  /**
   * Returns true if the password belongs to an administrator. Only
   * administrators can save a snapshot, because a snapshot contains all keys.
   * Default: all clients can save snapshots.
   */
  readonly authenticateAdmin?: ((password: string) => boolean) | undefined;
  /**
   * Time limit for a client to accept a chunk of a snapshot, in milliseconds.
   * After this time, the server ends the transfer.
   *
   * @default {30_000}
   */
  readonly snapshotStallMs?: number | undefined;
}

/** Returns the methods by service. */
export function clusterServices(
  store: EtcdStore,
  options: ClusterOptions,
): Readonly<Record<string, Readonly<Record<string, Method>>>> {
  const { clientUrls = () => [], snapshotStallMs = 30_000 } = options;
  // If only administrators need a password, other clients can log in with any
  // password, and `authorize` checks the password of each protected call.
  const authenticate = options.authenticate ??
    (options.authenticateAdmin && (() => true));
  return {
    "etcdserverpb.Cluster": {
      MemberList: unary(
        "MemberListRequest",
        "MemberListResponse",
        async ({ linearizable }) => {
          if (linearizable) await store.catchUp();
          const { members } = store.group.status();
          const list = members.map(async ({ address, id, role }) => ({
            id,
            name: `member-${id}`,
            peerUrls: [`http://${address}`],
            // A witness refuses all clients.
            clientUrls: role === "witness" ? [] : await clientUrls(id),
            isLearner: role === "learner" || role === "staging",
          }));
          return { header: store.header(), members: await Promise.all(list) };
        },
      ),
    },
    "etcdserverpb.Maintenance": {
      Status: unary("StatusRequest", "StatusResponse", () => statusOf(store)),
      // Only the store itself raises and ends the alarm. A client's request to
      // do this only returns the current alarm.
      Alarm: unary("AlarmRequest", "AlarmResponse", ({ alarm }) => ({
        header: store.header(),
        alarms: store.machine.isFull && alarm !== "CORRUPT"
          ? [{ memberId: store.group.id, alarm: "NOSPACE" } as const]
          : [],
      })),
      Snapshot: {
        ...snapshotMethod(store, snapshotStallMs),
        needsAdmin: true,
      },
    },
    "etcdserverpb.Auth": {
      Authenticate: {
        ...unary("AuthenticateRequest", "AuthenticateResponse", (request) => {
          const token = tokenFor(request, authenticate);
          return { header: store.header(), token };
        }),
        isOpen: true,
      },
    },
    "grpc.health.v1.Health": {
      Check: {
        ...unary("HealthCheckRequest", "HealthCheckResponse", () => ({
          status: store.group.status().ready ? "SERVING" : "NOT_SERVING",
        })),
        isOpen: true,
      },
    },
  };
}

/** Sends the store as a database of etcd. */
function snapshotMethod(store: EtcdStore, stallMs: number): StreamMethod {
  let snapshotCount = 0;
  return stream("SnapshotRequest", "SnapshotResponse", (client) => {
    let isOver = false;
    return {
      async receive() {
        if (snapshotCount >= MAX_SNAPSHOTS) {
          throw new EtcdError(8, "too many snapshots are in progress");
        }
        snapshotCount++;
        try {
          for await (const { bytes, ...chunk } of snapshotChunks(store)) {
            if (isOver) return;
            const header = store.header();
            const sent = client.send({ header, ...chunk, blob: bytes });
            await beforeTimeout(sent, stallMs);
          }
        } finally {
          snapshotCount--;
        }
        client.end();
      },
      requestsEnded() {},
      close() {
        isOver = true;
      },
    };
  });
}

/** Rejects if `work` takes longer than `ms`. */
async function beforeTimeout(work: Promise<void>, ms: number): Promise<void> {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const timeout = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(etcdError("timeout")), ms);
  });
  await Promise.race([work, timeout]).finally(() => clearTimeout(timer));
}

function statusOf(store: EtcdStore): Reply<"StatusResponse"> {
  const { bytes, isFull, maxBytes } = store.machine;
  const status = store.group.status();
  const own = status.members.find(({ id }) => id === status.id);
  const errors = [
    ...status.leader === null ? ["etcdserver: no leader"] : [],
    ...isFull ? [`memberID:${status.id} alarm:NOSPACE `] : [],
  ];
  return {
    header: store.header(),
    version: VERSION,
    dbSize: bytes,
    dbSizeInUse: bytes,
    dbSizeQuota: maxBytes === Infinity ? 0 : maxBytes,
    leader: status.leader ?? 0,
    raftIndex: status.commitIndex,
    raftTerm: status.term,
    raftAppliedIndex: status.appliedIndex,
    errors,
    isLearner: own?.role === "learner" || own?.role === "staging",
  };
}

/** Returns the token for later calls, which is the password itself. */
function tokenFor(
  { name, password }: Message<"AuthenticateRequest">,
  authenticate: ((password: string) => boolean) | undefined,
): string {
  if (authenticate === undefined) throw etcdError("noAuthentication");
  if (name === "") throw etcdError("noUserName");
  if (!authenticate(password)) throw etcdError("wrongPassword");
  return password;
}
