/**
 * The routes `POST /clusters` and `/cluster/{id}`. They exist for
 * demonstrations that were written for another Raft server.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import * as z from "zod";
import { FIRST_GROUP, groupSchema } from "./group_list.ts";
import { createGroup } from "./group_routes.ts";
import { written } from "./keys.ts";
import { Problem, type Reply, textResponse, unexpected } from "./replies.ts";
import { conditionOf, jsonOf } from "./request.ts";
import { type Call, type KvStore, parametersOf } from "./store.ts";

const id = z.int().min(1);
const count = z.int().min(0);
const clusterSchema = z.strictObject({
  clusterId: groupSchema,
  nodeId: id,
  electionRTT: count,
  heartbeatRTT: count,
  snapshotInterval: count,
  compactionOverhead: count,
  peers: z.array(z.strictObject({ nodeId: id, address: z.string() })).max(100),
});

/** `POST /clusters`: creates the group `clusterId`, unless it exists. */
export async function startCluster(
  first: KvStore,
  call: Call,
): Promise<Reply> {
  const body = await first.body(call, parametersOf(call, []));
  const cluster = jsonOf(body, clusterSchema, "start the cluster");
  const { clusterId } = cluster;
  if (clusterId !== FIRST_GROUP) {
    await createGroup(first, call, clusterId).catch((error) => {
      if (error instanceof Problem && error.code === "groupExists") return;
      throw error;
    });
  }
  return text([
    `cluster_id: ${clusterId}`,
    `node_id: ${cluster.nodeId}`,
    `election_rtt: ${cluster.electionRTT}`,
    `heartbeat_rtt: ${cluster.heartbeatRTT}`,
    `snapshot_interval: ${cluster.snapshotInterval}`,
    `compaction_overhead: ${cluster.compactionOverhead}`,
  ].join(", "));
}

/** `GET /cluster/{id}?key=…` */
export async function readCluster(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const key = keyOf(parametersOf(call, ["key"]));
  const query = new Map<string, string>();
  const [answer] = await store.read(call, query, { type: "get", key });
  if (answer.type !== "get") throw unexpected(answer.type);
  const { item } = answer;
  return text(
    `completed:${item === null ? "NOT FOUND" : Buffer.from(item.value)}`,
  );
}

/** `PUT /cluster/{id}?key=…&value=…` */
export async function writeCluster(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  const query = parametersOf(call, ["key", "value"]);
  const key = keyOf(query);
  if (!query.has("value")) throw missing("value");
  const value = Buffer.from(query.get("value") ?? "");
  const expect = conditionOf(call.request, call.env);
  const command = { type: "put", key, value, expect } as const;
  written(await store.write(call, new Map(), command));
  return text("completed:OK");
}

function keyOf(query: ReadonlyMap<string, string>): string {
  const key = query.get("key") ?? "";
  if (key !== "") return key;
  throw missing("key");
}

function missing(name: string): Problem {
  return new Problem(
    400,
    "badRequest",
    `Cannot use the cluster: expected the query parameter ${name}`,
  );
}

function text(content: string): Reply {
  return textResponse(content, "text/plain; charset=utf-8");
}
