/**
 * The page of the dashboard, with its style and its script.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { gzipSync } from "node:zlib";
import { NOT_CACHED } from "../http_error.ts";
import { script, style, template } from "./page_files.ts";

const PAGE = template
  .replace("<style></style>", () => `<style>${style}</style>`)
  .replace("></script>", () => `>${script}</script>`);

const COMPRESSED_PAGE = new Uint8Array(gzipSync(PAGE));

const PAGE_HEADERS: Readonly<Record<string, string>> = {
  "content-type": "text/html; charset=utf-8",
  "cache-control": NOT_CACHED,
  "referrer-policy": "no-referrer",
  "x-content-type-options": "nosniff",
  // The browser runs only the script of this page, connects only to this
  // server, and never parses text as HTML.
  "content-security-policy": [
    "default-src 'none'",
    `script-src ${cspHash(script)}`,
    `style-src ${cspHash(style)}`,
    "connect-src 'self'",
    "img-src data:",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
  ].join("; "),
};

/** Returns the page, gzipped if the `Accept-Encoding` value allows it. */
export function pageResponse(accepted = ""): Response {
  const headers = { ...PAGE_HEADERS };
  if (!/\bgzip\b/i.test(accepted)) return new Response(PAGE, { headers });
  headers["content-encoding"] = "gzip";
  return new Response(COMPRESSED_PAGE, { headers });
}

function cspHash(text: string): string {
  return `'sha256-${createHash("sha256").update(text).digest("base64")}'`;
}
