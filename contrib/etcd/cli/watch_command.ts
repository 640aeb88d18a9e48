/**
 * `kv watch`: prints the changes of the store.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { lockKey } from "@balsa/raft/machines/kv";
import { type Call, unreachable, usage, writeOutput } from "../internal/cli.ts";
import type { KvClient, KvWatchEvent } from "../client/mod.ts";
import { parseLockKey } from "../http/schemas.ts";
import { changeBody } from "../http/watch_events.ts";
import { createClient } from "./connection.ts";
import { escapeKey, escapeValue, parseKey } from "./escapes.ts";

/**
 * Prints one line for each change of a key, or as JSON, one line for each
 * revision. Ends when standard output is closed.
 */
export async function watchKeys(kv: KvClient, call: Call): Promise<void> {
  const { args, flags, form, io } = call;
  const prefix = parseKey(call, args[0]);
  const [key, lock] = [parseKey(call, flags.get("key")), flags.get("lock")];
  if ([prefix, key, lock].filter((it) => it !== undefined).length > 1) {
    throw usage("Cannot watch: expected only one of PREFIX, --key and --lock");
  }
  const keys = lock === undefined ? { key, prefix } : { key: lockKey(lock) };
  for await (const event of kv.watch({ ...keys, from: call.number("from") })) {
    const lines = describe(event, form);
    if (!await writeOutput(Buffer.from(lines), io)) return;
  }
}

/** Creates a client that reports each loss of contact once. */
export function createReportingClient(call: Call): KvClient {
  const { io, servers } = call;
  let wasReached = false;
  return createClient(call, async (url, request) => {
    try {
      const response = await servers.fetch(url, request);
      wasReached = true;
      return response;
    } catch (error) {
      if (!wasReached || request.signal.aborted) throw error;
      wasReached = false;
      const { message } = unreachable([new URL(url).origin], error);
      io.err(`${message}. Trying again`);
      throw error;
    }
  });
}

/** Returns the lines for a revision. */
function describe(
  { changes, revision }: KvWatchEvent,
  form: Call["form"],
): string {
  if (form === "json") {
    const encoded = changes.map((it) =>
      changeBody(
        it.type === "put" ? { type: "put", item: { ...it, revision } } : it,
      )
    );
    return `${JSON.stringify({ revision, changes: encoded })}\n`;
  }
  return changes.map((change) => {
    const key = parseLockKey(change.key) ?? change.key;
    const fields = [`${revision}`, change.type, escapeKey(key)];
    if (change.type === "put") fields.push(escapeValue(change.value));
    return `${fields.join("\t")}\n`;
  }).join("");
}
