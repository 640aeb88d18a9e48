/**
 * The routes `POST /clusters` and `/cluster/{id}`. They exist for
 * demonstrations that were written for another Raft server.
 *
 * @module
 */
import { keyToBytes } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import * as z from "zod";
import {
  groupNumber,
  json,
  noSuchGroup,
  refuseCreation,
  refuseOtherMethods,
  streams,
} from "../internal/server.ts";
import { conditionHeaders, toExpectation, withoutTags } from "./conditions.ts";
import { GROUP_NUMBER } from "./group_stores.ts";
import { groupChanges } from "./groups.ts";
import { requireAdmin, withStore } from "./middleware.ts";
import { read, write } from "./operations.ts";
import { expect } from "./problems.ts";
import { Routes } from "./routes.ts";
import { anyKey, writableKey, writeHeaders } from "./schemas.ts";

const id = z.int().min(1);
const count = z.int().min(0);
const settings = z.strictObject({
  clusterId: groupNumber,
  nodeId: id,
  electionRTT: count,
  heartbeatRTT: count,
  snapshotInterval: count,
  compactionOverhead: count,
  peers: z.array(z.strictObject({ nodeId: id, address: z.string() })).max(100),
});
const params = z.object({ id: z.string().describe("The group's number") });
const responses = streams("text/plain");

export const clusters = new Routes(
  requireAdmin,
  withStore,
  withoutTags,
);

clusters.define({
  method: "post",
  path: "/clusters",
  summary: "Creates the group `clusterId` if it does not exist yet",
  request: {
    headers: writeHeaders,
    body: json(settings, "Only `clusterId` has an effect"),
  },
  responses,
}, async (c) => {
  const cluster = c.req.valid("json");
  const once = c.req.valid("header")["idempotency-key"];
  const options = { once, timeoutMs: c.get("store").timeoutMs };
  await groupChanges(c.env.groups).create(`${cluster.clusterId}`, options)
    .catch(refuseCreation).catch((error) => {
      if (error.code !== "groupExists") throw error;
    });
  return c.text([
    `cluster_id: ${cluster.clusterId}`,
    `node_id: ${cluster.nodeId}`,
    `election_rtt: ${cluster.electionRTT}`,
    `heartbeat_rtt: ${cluster.heartbeatRTT}`,
    `snapshot_interval: ${cluster.snapshotInterval}`,
    `compaction_overhead: ${cluster.compactionOverhead}`,
  ].join(", "));
});

refuseOtherMethods(clusters);

export const clusterKeys = new Routes(async (c) => {
  const id = c.req.param("id") ?? "";
  if (!GROUP_NUMBER.test(id)) throw noSuchGroup(id);
  c.set("store", await c.env.groups.open(Number(id)));
});

clusterKeys.define({
  method: "get",
  path: "/cluster/{id}",
  summary: "Returns a value as text",
  request: { params, query: z.strictObject({ key: anyKey() }) },
  responses,
}, async (c) => {
  const { item } = await read(c, { type: "get", ...c.req.valid("query") }, {});
  return c.text(`completed:${item ? Buffer.from(item.value) : "NOT FOUND"}`);
});

clusterKeys.define({
  method: "put",
  path: "/cluster/{id}",
  summary: "Writes a text value",
  request: {
    params,
    query: z.strictObject({
      key: writableKey(),
      value: z.string().transform((text) => keyToBytes(text)),
    }),
    headers: writeHeaders.extend(conditionHeaders.shape),
  },
  responses,
}, async (c) => {
  const header = c.req.valid("header");
  const { key, value } = c.req.valid("query");
  const put = {
    type: "put",
    key,
    value,
    expect: toExpectation(header),
  } as const;
  expect(await write(c, put, {}, header["idempotency-key"]), "put");
  return c.text("completed:OK");
});

refuseOtherMethods(clusterKeys);
