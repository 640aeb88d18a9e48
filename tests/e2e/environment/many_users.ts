/**
 * Follows a query for each of `COUNT` users through two clients, sends a command,
 * and waits until all have seen it. Prints how many streams it has requested.
 */
import process from "node:process";
import { connect } from "@balsa/raft/client";
import type { newCounter } from "../../support/rpc/machine.ts";

const [url = "", count = "", kind = ""] = process.argv.slice(2);
const client = kind === "http1" && Deno.createHttpClient({ http2: false });
const options = kind === "default" ? {} : {
  fetch: (url: string, init: RequestInit) =>
    fetch(url, { ...init, ...client && { client } }),
};
let requestCount = 0;
const newClient = () =>
  connect<typeof newCounter>(url, {
    ...options,
    headers: () => ({ user: `user${requestCount++}` }),
  });
const [even, odd] = [newClient(), newClient()];
const views = Array.from(
  { length: Number(count) },
  (_, at) => (at % 2 ? odd : even).live.total()[Symbol.asyncIterator](),
);
const read = (some: typeof views) =>
  Promise.all(some.map(async (view) => (await view.next()).value));

// If all opened at once, a slow host could not answer the last ones in time.
for (let at = 0; at < views.length; at += 55) {
  await read(views.slice(at, at + 55));
}
const total = await even.commands.add(1);
const currentCount = (await read(views)).filter((it) => it === total).length;
console.log(JSON.stringify({ currentCount, streamCount: requestCount - 1 }));
process.exit(0);
