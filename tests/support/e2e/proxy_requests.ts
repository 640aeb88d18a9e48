/**
 * Checks what a reverse proxy or a load balancer expects from a server.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { exchange, RawClient, type RawTarget } from "../raw_client.ts";
import { until } from "../waiting.ts";

export const CLOSE = /^connection: close\r$/im;

export function targetOf(url: string): RawTarget {
  const { hostname, port } = new URL(url);
  return { address: { host: hostname, port: Number(port) } };
}

/** Sends HAProxy's health check, which has no `Host` header. */
export async function assertAnswersProbe(url: string): Promise<void> {
  const request = `GET ${new URL(url).pathname} HTTP/1.0\r\n\r\n`;
  assertMatch(await exchange(targetOf(url), request), /^HTTP\/1\.[01] 200 /);
}

export async function assertNotCached(url: string): Promise<void> {
  const response = await fetch(url);
  await response.arrayBuffer();
  assertEquals(response.headers.get("cache-control"), "no-store", url);
}

/**
 * Calls `stop` while 40 keep-alive connections repeat a request. Each must get
 * only 200s, the last of them with `Connection: close`.
 */
export async function assertDrains<T>(
  url: string,
  stop: () => Promise<T>,
  method = "GET",
): Promise<T> {
  const { host, pathname } = new URL(url);
  const request =
    `${method} ${pathname} HTTP/1.1\r\nHost: ${host}\r\nContent-Length: 0\r\n\r\n`;
  const target = targetOf(url);
  const clients = Array.from({ length: 40 }, () => new RawClient(target));
  let isStopping = false;
  const repeat = async (client: RawClient) => {
    for (;;) {
      const response = await client.ask(request);
      assertMatch(response, /^HTTP\/1\.1 200 /);
      if (CLOSE.test(response)) return assertEquals(isStopping, true, response);
    }
  };
  const stopWhenBusy = async () => {
    await until(() => clients.every(({ text }) => text !== ""));
    isStopping = true;
    return await stop();
  };
  try {
    return (await Promise.all([stopWhenBusy(), ...clients.map(repeat)]))[0];
  } finally {
    await Promise.all(clients.map((client) => client.end()));
  }
}
