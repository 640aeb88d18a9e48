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
const readAll = () =>
  Promise.all(views.map(async (view) => (await view.next()).value));

await readAll();
const total = await even.commands.add(1);
const currentCount = (await readAll()).filter((it) => it === total).length;
console.log(JSON.stringify({ currentCount, streamCount: requestCount - 1 }));
process.exit(0);
