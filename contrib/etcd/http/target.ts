/**
 * Reads the path and the query as the client sent them. A URL drops dot
 * segments, and Hono does not decode bytes that are not UTF-8, but keys may
 * contain both.
 *
 * @module
 */
import { keyFromBytes } from "@balsa/raft/machines/kv";
import { Buffer } from "node:buffer";
import { Problem } from "../internal/cli.ts";
import type { RequestEnv } from "./listen.ts";
import { RECEIVER } from "./receiver.ts";

/** The routes whose parameter is a key or the name of a lock. */
const NAMED = /^(?:\/groups\/[^/]+)?\/(?:kv|locks)\//;
/** Matches anything but visible ASCII, and `%` without two hex digits. */
const MALFORMED = /[^\x21-\x7e]|%(?![\da-f]{2})/i;

/** Returns the path and the query of a request. */
export function requestTarget(request: Request, env?: RequestEnv): string {
  const sent = env?.target ?? request.url;
  if (sent.startsWith("/")) return sent;
  const slash = sent.indexOf("/", sent.indexOf("://") + 3);
  return slash < 0 ? "/" : sent.slice(slash);
}

/**
 * Returns the path for Hono's router. Keys and names are encoded once more, so
 * that `c.req.param()` returns them as they were sent, for {@linkcode decode}.
 */
export function getPath(
  request: Request,
  options?: { readonly env?: RequestEnv | undefined },
): string {
  const [path = ""] = requestTarget(request, options?.env).split("?", 1);
  return path.includes("%") && NAMED.test(path)
    ? path.replaceAll("%", "%25")
    : path;
}

/**
 * Percent-decodes text into a key, which may represent arbitrary bytes. Returns
 * `undefined` if the encoding is malformed.
 */
export function decode(text: string): string | undefined {
  if (MALFORMED.test(text)) return undefined;
  return text.replace(
    /(?:%..)+/g,
    (run) => keyFromBytes(Buffer.from(run.replaceAll("%", ""), "hex")),
  );
}

/**
 * Returns the decoded query parameters, except for the receiver.
 *
 * @throws {Problem} 400, if a parameter is repeated or badly encoded.
 */
export function parseQuery(target: string): Record<string, string> {
  const start = target.indexOf("?") + 1;
  if (start === 0) return {};
  const query = new Map<string, string>();
  for (const pair of target.slice(start).replaceAll("+", "%20").split("&")) {
    const [sent = ""] = pair.split("=", 1);
    if (pair === "" || sent === RECEIVER) continue;
    const name = decode(sent) ?? sent;
    const value = decode(pair.slice(sent.length + 1));
    if (value === undefined || name === "__proto__" || query.has(name)) {
      const why = value === undefined
        ? "its percent-encoding is malformed"
        : "it is unknown or given twice";
      const message = `Cannot read the query parameter ${name}: ${why}`;
      throw new Problem(400, "badRequest", message);
    }
    query.set(name, value);
  }
  return Object.fromEntries(query);
}
