/**
 * `kv watch`: prints the changes of the store.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { messageOf } from "@balsa/raft/internal";
import {
  type CommandIo,
  EXIT,
  type ExitCode,
  ExitError,
  type Servers,
  writeOutput,
} from "@balsa/raft/internal/cli";
import { KvClient, KvError, type KvWatchEvent } from "../client/mod.ts";
import { base64 } from "../http/schemas.ts";
import { escapeText, escapeValue } from "./escapes.ts";

/**
 * `KvClient` needs the address of a member. `Servers` chooses the member, and
 * replaces this address.
 */
const ANY_MEMBER = "http://member";

/** Options of {@linkcode runWatch}. */
export interface WatchOptions {
  /** The keys to watch: one key, or all keys with a prefix. */
  readonly keys: { readonly key: string } | { readonly prefix: string };
  /** The revision after which to begin. @default {the newest one} */
  readonly from?: number | undefined;
  /** The form of the output. @default {"words"} */
  readonly form?: "json" | "words" | undefined;
}

/**
 * Prints one line for each change of a key, or as JSON, one line for each
 * revision. After a broken connection, continues with the next change. Ends when
 * standard output is closed.
 *
 * @throws {ExitError} Code 1, if no member responds to the first request, or if a
 *   server refuses the watch.
 */
export async function runWatch(
  servers: Servers,
  { form = "words", from, keys }: WatchOptions,
  io: CommandIo,
): Promise<ExitCode> {
  let refusal: Response | undefined;
  let isWatching = false;
  const client = new KvClient({
    endpoints: [ANY_MEMBER],
    // If the first request fails, do not retry it.
    timeoutMs: 1,
    fetch: async (url, request) => {
      const path = url.slice(ANY_MEMBER.length);
      if (path === "/readyz") {
        // Ask the member that sends the changes, not the first ready one.
        return new Response(null, {
          status: await servers.isReady() ? 200 : 503,
        });
      }
      try {
        const response = await servers.call(path, request);
        refusal = response.ok ? undefined : response.clone();
        isWatching = response.ok;
        return response;
      } catch (error) {
        if (isWatching) io.err(`${messageOf(error)}. Trying again`);
        isWatching = false;
        throw error;
      }
    },
  });
  try {
    for await (const event of client.watch({ ...keys, from })) {
      const lines = Buffer.from(describe(event, form));
      if (!await writeOutput(lines, io)) break;
    }
    return EXIT.ok;
  } catch (error) {
    if (refusal !== undefined) {
      throw servers.errorOf(refusal.status, await refusal.text());
    }
    if (error instanceof KvError && !(error.cause instanceof Error)) {
      // The member has refused the watch in its first event.
      const { cause, code, message } = error;
      const body = { error: cause ?? { code, message } };
      throw servers.errorOf(200, JSON.stringify(body));
    }
    const isUnreachable = error instanceof KvError &&
      error.cause instanceof ExitError;
    throw isUnreachable ? error.cause : error;
  }
}

/** Returns the lines for a revision. */
function describe(
  { changes, revision }: KvWatchEvent,
  form: "json" | "words",
): string {
  const encoded = changes.map((change) =>
    change.type === "put" ? { ...change, value: base64(change.value) } : change
  );
  if (form === "json") {
    return `${JSON.stringify({ revision, changes: encoded })}\n`;
  }
  return encoded.map((change) => {
    const fields = [`${revision}`, change.type, escapeText(change.key)];
    if (change.type === "put") fields.push(escapeValue(change.value));
    return `${fields.join("\t")}\n`;
  }).join("");
}
