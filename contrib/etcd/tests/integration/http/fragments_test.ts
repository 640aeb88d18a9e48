/** Tests the etcd port with requests and responses that arrive in pieces. */
import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { fetchWithCa } from "../../../../../src/http/fetch_with_ca.ts";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import {
  assertValue,
  BOUNDARY_SIZES,
  checkedValue,
} from "../../../../../tests/support/checked_values.ts";
import { FragmentingRelay } from "../../../../../tests/support/fragmenting_relay.ts";
import { present } from "../../../../../tests/support/present.ts";
import { put, range, TestClient } from "../../support/etcd/client.ts";
import { onOneMember } from "../../support/etcd/cluster.ts";

interface Client {
  put(key: Uint8Array, value: Uint8Array): Promise<unknown>;
  get(key: Uint8Array): Promise<Uint8Array>;
  close(): void;
}

function connectGrpc(port: number, ca: string | undefined): Client {
  const client = new TestClient(port, ca);
  return {
    put: (key, value) => client.call(put, { key, value }),
    get: async (key) => {
      const { kvs } = await client.call(range, { key });
      return present(kvs[0]).value;
    },
    close: () => client.close(),
  };
}

function connectGateway(port: number, ca: string | undefined): Client {
  const base64 = (bytes: Uint8Array) => Buffer.from(bytes).toString("base64");
  const post = async (method: string, request: object) => {
    const url = `${ca ? "https" : "http"}://127.0.0.1:${port}/v3/kv/${method}`;
    const body = JSON.stringify(request);
    const response = await fetchWithCa(url, { ca, method: "POST", body });
    const text = await response.text();
    assertEquals(response.status, 200, text);
    return JSON.parse(text);
  };
  return {
    put: (key, value) =>
      post("put", { key: base64(key), value: base64(value) }),
    get: async (key) => {
      const { kvs } = await post("range", { key: base64(key) });
      // The gateway omits an empty value.
      return Buffer.from(kvs[0].value ?? "", "base64");
    },
    close() {},
  };
}

const PROTOCOLS = { "gRPC": connectGrpc, "the JSON gateway": connectGateway };

describe("Values from 0 bytes to 1 MiB survive fragmentation", () => {
  for (const [name, connect] of Object.entries(PROTOCOLS)) {
    for (const ca of [undefined, CA]) {
      it(
        `with ${name}${ca ? " over TLS" : ""}`,
        onOneMember(async ({ group, server }) => {
          const target = `127.0.0.1:${server.port}`;
          const relay = await FragmentingRelay.open(target, { seed: 1 });
          const client = connect(Number(relay.address.split(":")[1]), ca);
          try {
            for (const [id, size] of BOUNDARY_SIZES.entries()) {
              const key = new TextEncoder().encode(`${id}`);
              await client.put(key, checkedValue(size, id));
              const stored = await group.read({ type: "get", key: `${id}` });
              assert(stored.type === "get" && stored.item !== null);
              assertValue(stored.item.value, size, id);
              assertValue(await client.get(key), size, id);
            }
          } finally {
            client.close();
            await relay.close();
          }
        }, { timeoutMs: 60_000, tls: ca ? () => HOSTS.host : undefined }),
      );
    }
  }
});
