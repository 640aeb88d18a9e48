/**
 * Moves a tenant by streaming its final backup from one host to another. It keeps no
 * state, so it begins again after any failure.
 *
 * @module
 */
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import process from "node:process";
import { pipeline } from "node:stream";
import { noop } from "../../../src/util/tasks.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { sleep } from "../../support/waiting.ts";

export interface Move {
  /** `replace` moves onto a live group, and `undo` onto the fenced group itself. */
  readonly kind: "move" | "replace" | "undo";
  readonly name: string;
  readonly group: number;
  /** The hosts' URLs, in the order of preference. */
  readonly sources: readonly string[];
  readonly receivers: readonly string[];
  /** The timeout of each request. It grows with each retry. */
  readonly timeoutMs: number;
}

async function send(
  method: string,
  url: string,
  timeoutMs: number,
  body?: IncomingMessage,
): Promise<IncomingMessage> {
  const outgoing = request(url, {
    method,
    agent: false,
    headers: { "timeout-ms": timeoutMs },
    signal: AbortSignal.timeout(timeoutMs),
  }).on("error", noop);
  if (body) pipeline(body, outgoing, noop);
  else outgoing.end();
  const [response] = await once(outgoing, "response");
  if (response.statusCode < 500) return response;
  throw new Error(`${method} ${url} returned ${response.statusCode}`);
}

async function findReachable(urls: readonly string[]): Promise<string> {
  for (const url of urls) {
    if (await send("HEAD", url, 1_000).catch(noop)) return url;
  }
  throw new Error("No host responds");
}

async function attempt(move: Move, source?: string, receiver?: string) {
  const { group, kind, name, timeoutMs } = move;
  source ??= await findReachable(move.sources);
  receiver ??= await findReachable(move.receivers);
  const backup = await send("POST", `${source}/${name}/${group}`, timeoutMs);
  if (backup.statusCode === 200) {
    const mode = kind === "move" ? "create" : "replace";
    await send("PUT", `${receiver}/${name}/${mode}`, timeoutMs, backup);
  }
  if (kind !== "undo") await send("DELETE", `${source}/${name}`, timeoutMs);
}

await serveCalls(async (_, [input]) => {
  let move = input as Move;
  // The first attempt must use the hosts that the fault is aimed at.
  for (let hosts = [move.sources[0], move.receivers[0]];; hosts = []) {
    try {
      return await attempt(move, ...hosts);
    } catch (error) {
      console.error(`${error}`);
      move = { ...move, timeoutMs: move.timeoutMs + 2_000 };
      await sleep(200);
    }
  }
});
process.exit(0);
