/**
 * The `Maintenance` service.
 *
 * @module
 */
import { setTimeout as sleep } from "node:timers/promises";
import { isRaftError } from "@balsa/raft";
import { EtcdError, etcdError, Status } from "./errors.ts";
import { hashAt } from "./hash.ts";
import { compactedAt } from "./kv.ts";
import type { Reply } from "./messages.ts";
import {
  forAdmins,
  type Method,
  stream,
  type StreamMethod,
  Turns,
  unary,
} from "./service.ts";
import { snapshotChunks } from "./snapshot.ts";
import type { EtcdStore } from "./store.ts";

/**
 * The etcd version reported to clients, and the one that
 * `deno task verify etcd` compares against. Kubernetes enables features based
 * on it.
 */
export const VERSION = "3.5.30";

/** The hashing budget per event loop turn, shared by all clients. */
const HASHED_BYTES_PER_TURN = 2 * 1024 * 1024;
/** Limits concurrent snapshots, which are memory-intensive. */
const MAX_SNAPSHOTS = 2;
/** How often a waiting snapshot polls for a free slot. */
const RETRY_MS = 100;

/** @param stallMs See `ApiOptions.snapshotStallMs`. */
export function maintenanceMethods(
  store: EtcdStore,
  stallMs: number,
): Readonly<Record<string, Method>> {
  const turns = new Turns(HASHED_BYTES_PER_TURN);
  const hash = async (revision: number, closed: AbortSignal) => {
    await store.tryToIdentify();
    const header = store.header();
    const compactRevision = compactedAt(store) || -1;
    const hash = await hashAt(store, revision, async (bytes) => {
      await turns.take(bytes);
      closed.throwIfAborted();
    });
    return { header, hash, compactRevision };
  };
  return {
    Status: unary("StatusRequest", "StatusResponse", async () => {
      await store.tryToIdentify();
      return statusResponse(store);
    }),
    Alarm: unary("AlarmRequest", "AlarmResponse", ({ action, alarm }) => {
      if (action === "ACTIVATE") {
        throw new EtcdError(
          Status.Unimplemented,
          "only the store itself can raise an alarm",
        );
      }
      // The alarm clears itself as soon as the store has room.
      const isRaised = store.machine.isFull && alarm !== "CORRUPT";
      const own = { memberId: store.group.id, alarm: "NOSPACE" } as const;
      return { header: store.header(), alarms: isRaised ? [own] : [] };
    }),
    // The store is in memory, so removed keys leave no unused space behind.
    Defragment: forAdmins(unary("Empty", "Empty", () => ({}))),
    Hash: forAdmins(
      unary("Empty", "HashResponse", (_, { signal }) => hash(0, signal)),
    ),
    HashKV: forAdmins(
      unary(
        "HashKVRequest",
        "HashKVResponse",
        ({ revision }, { signal }) => hash(revision, signal),
      ),
    ),
    MoveLeader: forAdmins(
      unary("MoveLeaderRequest", "Empty", async ({ targetId }) => {
        await moveLeader(store, targetId);
        return {};
      }),
    ),
    Snapshot: forAdmins(snapshotMethod(store, stallMs)),
  };
}

function statusResponse(store: EtcdStore): Reply<"StatusResponse"> {
  const { bytes, isFull } = store.machine;
  const status = store.group.status();
  const errors = [
    ...status.leader === null ? [etcdError("noLeader").message] : [],
    ...isFull ? [`memberID:${status.id} alarm:NOSPACE `] : [],
  ];
  return {
    header: store.header(),
    version: VERSION,
    dbSize: bytes,
    dbSizeInUse: bytes,
    dbSizeQuota: status.maxStateBytes ?? 0,
    leader: status.leader ?? 0,
    raftIndex: status.commitIndex,
    raftTerm: status.term,
    raftAppliedIndex: status.appliedIndex,
    errors,
    isLearner: store.role() === "learner",
  };
}

async function moveLeader(
  { group, timeoutMs }: EtcdStore,
  target: number,
): Promise<void> {
  const { leader, members } = group.status();
  if (leader !== group.id) {
    throw new EtcdError(Status.FailedPrecondition, "not leader");
  }
  const refusal = new EtcdError(
    Status.FailedPrecondition,
    "bad leader transferee",
  );
  if (!members.some(({ id }) => id === target)) throw refusal;
  await group.transferLeadership(target, { timeoutMs }).catch((error) => {
    throw isRaftError(error, "notVoter") ? refusal : error;
  });
}

/** A snapshot on its way to a client. */
interface Transfer {
  /** Time of the last chunk, by `performance.now()`. */
  sentAt: number;
  readonly end: (error: unknown) => void;
}

/** Sends the store as an etcd database. */
function snapshotMethod(store: EtcdStore, stallMs: number): StreamMethod {
  const running = new Set<Transfer>();
  const endStalled = () => {
    for (const { end, sentAt } of running) {
      if (performance.now() - sentAt < stallMs) continue;
      end(
        new EtcdError(
          Status.ResourceExhausted,
          "the client does not read its snapshot",
        ),
      );
    }
  };
  return stream("SnapshotRequest", "SnapshotResponse", (client) => {
    const transfer: Transfer = { sentAt: Infinity, end: client.end };
    let isOver = false;
    let stopWaiting = () => {};
    return {
      async receive() {
        while (running.size >= MAX_SNAPSHOTS && !isOver) {
          endStalled();
          await sleep(RETRY_MS);
        }
        if (isOver) return;
        running.add(transfer);
        for await (const { bytes, ...chunk } of snapshotChunks(store)) {
          if (isOver) return;
          transfer.sentAt = performance.now();
          const response = { header: store.header(), ...chunk, blob: bytes };
          await new Promise<void>((resolve) => {
            stopWaiting = resolve;
            void client.send(response).then(resolve);
          });
        }
        client.end();
      },
      requestsEnded() {},
      close() {
        isOver = true;
        running.delete(transfer);
        // Release the captured keys now, rather than when the client next
        // reads.
        stopWaiting();
      },
    };
  });
}
