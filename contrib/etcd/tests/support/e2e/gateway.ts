/**
 * Reads and writes the keys of a server process through its JSON gateway.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import {
  fetchWithCa,
  type FetchWithCaOptions,
} from "../../../../../src/http/fetch_with_ca.ts";
import type { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { until } from "../../../../../tests/support/waiting.ts";

/** The status and the body of a response. */
export interface Reply {
  readonly status: number;
  readonly text: string;
}

/** Waits until a server is ready, and returns its URL for etcd clients. */
export async function etcdUrl(server: TestProcess): Promise<string> {
  const [, url = ""] = await server.line(/^ready .* etcd=(\S+)$/);
  return url;
}

/**
 * Calls a method such as `kv/put`. Retries while the port refuses clients or the
 * cluster has no leader, as etcd clients do.
 */
export async function call(
  server: TestProcess,
  method: string,
  request: object,
  options: FetchWithCaOptions = {},
): Promise<Reply> {
  const url = `${await etcdUrl(server)}/v3/${method}`;
  return await until(async () => {
    if (!server.isRunning) throw new Error((await server.ended).err);
    try {
      const reply = await post(url, JSON.stringify(request), options);
      return reply.status !== 503 && reply;
    } catch {
      return false;
    }
  }, { what: `call ${url}`, everyMs: 20 });
}

async function post(
  url: string,
  body: string,
  options: FetchWithCaOptions,
): Promise<Reply> {
  const response = await fetchWithCa(url, { ...options, method: "POST", body });
  return { status: response.status, text: await response.text() };
}

export async function put(
  server: TestProcess,
  key: string,
  value: string,
  options?: FetchWithCaOptions,
): Promise<void> {
  const request = { key: btoa(key), value: btoa(value) };
  const { status, text } = await call(server, "kv/put", request, options);
  assertEquals(status, 200, text);
}

/** Returns `undefined` if the key does not exist. */
export async function get(
  server: TestProcess,
  key: string,
  options?: FetchWithCaOptions,
): Promise<string | undefined> {
  const request = { key: btoa(key) };
  const { status, text } = await call(server, "kv/range", request, options);
  assertEquals(status, 200, text);
  const [found] = JSON.parse(text).kvs ?? [];
  return found && atob(found.value ?? "");
}
