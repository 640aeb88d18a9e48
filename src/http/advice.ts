/**
 * Says what a user can do about a failed request to an admin app.
 *
 * @module
 */
import { messageOf } from "../contracts/errors.ts";
import { phrase, type Words } from "../util/phrase.ts";
import { suggest } from "../util/suggestions.ts";

/** What the user's settings are called: flags of a command, or options of a call. */
export interface SettingNames {
  readonly url: string;
  readonly credentials: string;
  /** Where the token of a request comes from. */
  readonly token: string;
  readonly ca: string;
  readonly cert: string;
  /** All settings that turn TLS on. */
  readonly tls: string;
}

export const OPTION_NAMES: SettingNames = {
  url: "the URL",
  credentials: "a token in `headers`, or `cert`",
  token: "the token in `headers`",
  ca: "`ca`",
  cert: "`cert`",
  tls: "`ca` and `cert`",
};

/** How Deno, Bun and Node report an untrusted CA, and Deno an expired certificate. */
const UNKNOWN_AUTHORITY =
  /UnknownIssuer|BadSignature|unable.to.(get|verify)|self.signed/i;

/**
 * How Deno, Bun and Node report a closed connection or a non-HTTP response,
 * which is what a plain request to an HTTPS server gets.
 */
const NO_HTTP =
  /closed|reset|hang up|invalid HTTP|expected HTTP|Malformed_HTTP/i;

/** How Deno, Bun and Node report a plain response to a TLS handshake. */
const NO_TLS = /InvalidContentType|wrong.version.number|speak TLS/i;

/** Returns the end of the message of a member's error. May be empty. */
export function adviseOnCode(
  code: string,
  names: SettingNames,
  hasSentToken: boolean,
  url: string,
): Words {
  if (code === "unauthorized") {
    // A server that requires a client certificate responds with the same code.
    const cert = url.startsWith("https://") ? `, or ${names.cert}` : "";
    return hasSentToken
      ? `; check ${names.token}${cert}`
      : `; use ${names.credentials}`;
  }
  if (code === "noTables") return "; choose another group with --group";
  if (code === "noSuchGroup") {
    return phrase`; ${suggest("groups")} lists the groups`;
  }
  return code === "unknownRoute"
    ? `; check the mount path in ${names.url} (the built-in admin server has none)`
    : "";
}

/**
 * Returns why a request has had no response, with advice. Deno's errors have no
 * codes, and begin with the URL and the layers of the connection.
 */
export function explainFetchError(
  error: unknown,
  url: string,
  names: SettingNames,
): string {
  const reason = messageOf(error)
    .replace(
      /^error sending request .*?\((Connect|SendRequest)\): (tcp connect error: )?/,
      "",
    )
    // Bun and Node append advice on options of their own.
    .replace(/\. For more information, pass .*|; if the root CA is .*/, "");
  return `${reason}; ${advise(reason, url, names)}`;
}

function advise(reason: string, url: string, names: SettingNames): string {
  if (UNKNOWN_AUTHORITY.test(reason)) {
    return `use ${names.ca} with the authority of the server, and check that no certificate has expired`;
  }
  if (/certificate/i.test(reason)) {
    return "the server responds, but a certificate is refused";
  }
  if (NO_TLS.test(reason)) {
    return `the server does not use HTTPS, which https://, ${names.tls} require`;
  }
  // A connection also closes when the watchdog kills a frozen member.
  const advice = "check that a member runs there and has not frozen or crashed";
  return url.startsWith("http://") && NO_HTTP.test(reason)
    ? `${advice}; if it is healthy, check that this is its HTTP port, not its Raft port; if it uses HTTPS, write https://`
    : advice;
}
