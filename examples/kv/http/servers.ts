/**
 * Sends the requests of the client commands to the members in `--endpoint`.
 *
 * @module
 */
import type { FetchWithCaOptions } from "@balsa/raft/tools";
import * as z from "zod";
import { parseHostPort, SCHEME } from "../config/config.ts";
import { EXIT, type ExitCode, ExitError, messageOf } from "../util/exit.ts";
import { usage, variableOf } from "../config/flags.ts";
import { parseOrNull } from "../util/json.ts";
import { escapeControls } from "@balsa/raft/internal";
import type { ProcessIo } from "../util/process_io.ts";

/** A request to a member. Without a signal, it has a timeout of 90 s. */
export type CallInit = Omit<FetchWithCaOptions, "ca">;

/** Options of {@linkcode Servers}. */
export interface ServersOptions {
  /** Number of the group that all requests are for. @default {the first one} */
  readonly group?: string | undefined;
  /** Addresses of members. @default {127.0.0.1:8001} */
  readonly endpoints?: string | undefined;
  /**
   * Returns the current token of a client or of the administrator. Called for
   * every request. @default {none}
   */
  readonly token?: (() => string | undefined) | undefined;
  /**
   * Returns the authorities that the client trusts now, in PEM. Called for
   * every request. @default {those of the system}
   */
  readonly ca?: (() => string) | undefined;
}

const DEFAULT_ENDPOINT = "127.0.0.1:8001";

/** Timeout of a request. It is longer than the default timeouts of a server. */
const RESPONSE_MS = 90_000;

/** How long a member has to say whether it is ready. */
const PROBE_MS = 1_000;

/** Longest part of a response to print if it does not come from a member. */
const MAX_FOREIGN_LENGTH = 200;

/** What the user of a client command can do about an error, by its code. */
const ADVICE: Readonly<Partial<Record<string, string>>> = {
  unauthorized: "use --admin-token-file or --token-file",
  forbidden: "use --admin-token-file",
  noSuchGroup: "kv groups lists the groups",
  noSuchLease: "kv lease list lists the leases",
  compacted: "servers with a higher --history keep more changes",
  lockLost: "kv locks lists the locks and their tokens",
};

/** What Deno, Bun and Node say if they do not trust the server's authority. */
const UNKNOWN_AUTHORITY =
  /UnknownIssuer|unable to (get|verify) .*certificate|self.signed/i;

/**
 * What Deno, Bun and Node say if a server closes the connection or does not
 * respond with HTTP. A server with HTTPS does this if the request has no TLS.
 */
const NO_HTTP =
  /closed|reset|hang up|invalid HTTP|expected HTTP|Malformed_HTTP/i;

const errorSchema = z.object({
  error: z.object({
    code: z.string(),
    message: z.string(),
    outcome: z.string().optional(),
  }),
});

/** Headers of a request with a JSON body. */
export const JSON_TYPE: Readonly<Record<string, string>> = {
  "content-type": "application/json",
};

/** Returns a POST request with a JSON body. */
export function jsonPost(body: unknown): CallInit {
  return { method: "POST", headers: JSON_TYPE, body: JSON.stringify(body) };
}

/** The members that a client command can use. */
export class Servers {
  /** URLs without a path, in the order of preference. */
  #origins: readonly string[];
  readonly #ca: ServersOptions["ca"];
  readonly #token: ServersOptions["token"];
  /** Prefix of the path of every request except `/readyz`. */
  readonly #prefix: string;

  /**
   * Parses the value of `--endpoint`: one or more addresses, separated by
   * commas. An address may begin with `https://`.
   *
   * @throws {ExitError} Code 2, if an address or the group is malformed.
   */
  constructor(
    { ca, endpoints = DEFAULT_ENDPOINT, group, token }: ServersOptions,
  ) {
    if (group !== undefined && !/^[1-9]\d{0,14}$/.test(group)) {
      throw usage(
        `Cannot use --group: it is "${group}", expected a whole number of at least 1`,
      );
    }
    this.#prefix = group === undefined ? "" : `/groups/${group}`;
    this.#origins = endpoints.split(",").map((endpoint) => {
      if (parseHostPort(endpoint.replace(SCHEME, "")) !== undefined) {
        return SCHEME.test(endpoint) ? endpoint : `http://${endpoint}`;
      }
      throw usage(
        `Cannot connect to "${endpoints}" (--endpoint or ${
          variableOf("endpoint")
        }): expected HOST:PORT or HOST:PORT,HOST:PORT,…, each with https:// if the server uses TLS`,
      );
    });
    this.#ca = ca;
    this.#token = token;
  }

  /** Authorities that the client trusts. `undefined` for those of the system. */
  get ca(): string | undefined {
    return this.#ca?.();
  }

  /** Headers of the next request. */
  get headers(): Readonly<Record<string, string>> {
    const token = this.#token?.();
    return token === undefined ? {} : { authorization: `Bearer ${token}` };
  }

  /**
   * Sends a request to the first member that is ready.
   *
   * @param timeoutMs Timeout if `init` has no signal. The search for the member
   *   does not count.
   * @throws {ExitError} Code 1, if no member responds.
   */
  async call(
    path: string,
    init: CallInit = {},
    timeoutMs: number = RESPONSE_MS,
  ): Promise<Response> {
    const url = await this.urlOf(path);
    try {
      return await sendRequest(url, timeoutMs, {
        ...init,
        headers: { ...this.headers, ...init.headers },
        ca: this.ca,
      });
    } catch (error) {
      throw unreachable([new URL(url).origin], error);
    }
  }

  /**
   * Returns the URL of a path on the first member that is ready. If no member is
   * ready, uses the first one that responds. Later calls try the same member
   * first.
   *
   * With several members, this function asks each of them before the actual
   * request. A write must not go to a second member after the first one failed,
   * because both could apply it.
   *
   * @throws {ExitError} Code 1, if no member responds.
   */
  async urlOf(path: string): Promise<string> {
    const target = this.#prefix + path;
    const origins = this.#origins;
    const [only = ""] = origins;
    if (origins.length === 1) return `${only}${target}`;
    let chosen: string | undefined;
    let failure: unknown;
    for (const origin of origins) {
      try {
        const isReady = await this.isReady(origin);
        if (isReady || chosen === undefined) chosen = origin;
        if (isReady) break;
      } catch (error) {
        failure = error;
      }
    }
    if (chosen === undefined) {
      throw unreachable(origins, failure);
    }
    this.#origins = [chosen, ...origins.filter((one) => one !== chosen)];
    return `${chosen}${target}`;
  }

  /**
   * Returns true if a member has caught up and knows a leader. By default, asks
   * the member that got the last request. Rejects if the member does not
   * respond.
   */
  async isReady(origin: string = this.#origins[0] ?? ""): Promise<boolean> {
    const { ca } = this;
    const response = await sendRequest(`${origin}/readyz`, PROBE_MS, { ca });
    await response.arrayBuffer();
    return response.ok;
  }
}

/**
 * Does the same as `fetchWithCa`, but loads its large module only if `ca` is
 * set.
 *
 * @param timeoutMs Timeout if `options` has no signal.
 */
export async function sendRequest(
  url: string,
  timeoutMs: number,
  options: FetchWithCaOptions,
): Promise<Response> {
  const { body = null, ca, headers = {}, method = "GET" } = options;
  const tools = ca === undefined
    ? undefined
    : await import("@balsa/raft/tools");
  // The time to load the module does not count.
  const signal = options.signal ?? AbortSignal.timeout(timeoutMs);
  return tools === undefined
    ? await fetch(url, { body, headers, method, signal })
    : await tools.fetchWithCa(url, { ...options, signal });
}

/**
 * Prints the error in a response to standard error, in words or as JSON.
 *
 * @returns The exit code 1.
 */
export async function showError(
  response: Response,
  io: Pick<ProcessIo, "err">,
  form: "json" | "words" = "words",
): Promise<ExitCode> {
  const { status } = response;
  const text = await response.text();
  io.err(
    form === "json" ? errorJson(status, text) : describeError(status, text),
  );
  return EXIT.failed;
}

/**
 * Returns the JSON of an error response. If the response does not come from a
 * member, but for example from a proxy, returns an error that says so.
 */
export function errorJson(status: number, body: string): string {
  if (errorSchema.safeParse(parseOrNull(body)).success) return body;
  const message = describeError(status, body);
  return JSON.stringify({ error: { code: "foreignResponse", message } });
}

/** Returns what an error response says, and what the user can do. */
export function describeError(status: number, body: string): string {
  const { data } = errorSchema.safeParse(parseOrNull(body));
  if (data === undefined) {
    const start = escapeControls(body.slice(0, MAX_FOREIGN_LENGTH).trim());
    return `Cannot use the response: it has status ${status} and the text "${start}", expected a response of a member`;
  }
  const { code, message, outcome } = data.error;
  // Some messages already explain what to retry, so add no other advice.
  const isUnsure = outcome === "unknown" && !message.includes("repeat");
  const advice = ADVICE[code] ??
    (isUnsure
      ? "the change may still take effect, so look before you retry it"
      : undefined);
  const text = escapeControls(message);
  return advice === undefined ? text : `${text}; ${advice}`;
}

function unreachable(origins: readonly string[], error: unknown): ExitError {
  const hosts = origins.map((origin) => origin.replace(SCHEME, "")).join(", ");
  const reason = reasonOf(error);
  const isPlain = origins.some((origin) => origin.startsWith("http://"));
  return new ExitError(
    EXIT.failed,
    `Cannot reach ${hosts}: ${reason}; ${adviceFor(reason, isPlain)}`,
    error,
  );
}

/** @param isPlain Whether the request did not use HTTPS. */
function adviceFor(reason: string, isPlain: boolean): string {
  if (UNKNOWN_AUTHORITY.test(reason)) {
    return "use --ca with the authority of the server";
  }
  const advice = "check that a member runs there";
  return isPlain && NO_HTTP.test(reason)
    ? `${advice}; if it uses HTTPS, write https://`
    : advice;
}

/**
 * Returns the cause of a failed fetch. The error itself often says only that
 * the fetch failed, or begins with the URL and the layers of the connection.
 */
function reasonOf(error: unknown): string {
  const cause = error instanceof Error ? error.cause : undefined;
  const reason = cause instanceof Error && cause.message !== ""
    ? cause.message
    : messageOf(error);
  return reason
    .replace(
      /^error sending request .*?\((Connect|SendRequest)\): (tcp connect error: )?/,
      "",
    )
    .replace(/\. For more information, pass .*/, "");
}
