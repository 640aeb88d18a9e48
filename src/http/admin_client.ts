/**
 * Sends requests to an admin app, and explains their failures. The commands, the
 * mover and `fetchBackup()` all use this client.
 *
 * @module
 */
import * as z from "zod/mini";
import { cleanValue } from "../codec/kinds/confidential.ts";
import { TOKENS } from "../codec/kinds/token.ts";
import { actionError, messageOf, type RaftError } from "../contracts/errors.ts";
import { clip } from "../util/clip.ts";
import { isLocalError, unwrapFetchError } from "../util/fetch_errors.ts";
import { parseOrNull } from "../util/parse_json.ts";
import { Phrase } from "../util/phrase.ts";
import { proxyHint } from "../util/proxy.ts";
import { readChunks } from "../util/read_chunks.ts";
import { redactUrls } from "../util/redact.ts";
import { describeRedirect } from "../util/redirects.ts";
import { formatFor, type Reader } from "../util/suggestions.ts";
import { within } from "../util/timers.ts";
import {
  adviseOnCode,
  explainFetchError,
  OPTION_NAMES,
  type SettingNames,
} from "./advice.ts";
import { fetchWithCa, type FetchWithCaOptions } from "./fetch_with_ca.ts";

/** Where an admin app is, and the credentials that it needs. */
export interface AdminAddress {
  /** The URL at which the admin app is mounted. */
  readonly url: string | URL;
  /** Headers of the request, for example `authorization`. @default {none} */
  readonly headers?: Readonly<Record<string, string>> | undefined;
  /**
   * Certificates of the authorities to trust for an `https:` URL, in PEM. They
   * replace those of the system.
   *
   * @default {those of the system}
   */
  readonly ca?: string | undefined;
  /** The certificate that the client presents, in PEM. @default {none} */
  readonly cert?: string | undefined;
  /** The private key of `cert`, in PEM. @default {none} */
  readonly key?: string | undefined;
}

export const ADMIN_ADDRESS = {
  url: z.union([z.string(), z.instanceof(URL)], { error: "a URL" }),
  headers: z.optional(
    z.record(z.string(), z.string(), { error: "a plain object" }),
  ),
  ca: z.optional(z.string()),
  cert: z.optional(z.string()),
  key: z.optional(z.string()),
};

export interface AdminClientOptions {
  /** Creates the error for a response that is an error, or has the wrong form. */
  readonly toError: (response: FailedResponse) => Error;
  /** What errors call the cluster, such as `source`. */
  readonly role?: string;
  readonly names?: SettingNames | undefined;
  /** The command for which the messages of members are formatted. */
  readonly reader?: Reader | undefined;
  /** Cancels all requests, which then reject with its reason. */
  readonly signal?: AbortSignal | undefined;
}

export type AdminRequest = Pick<
  FetchWithCaOptions,
  "body" | "headers" | "method" | "timeoutMs"
>;

export interface FailedResponse {
  readonly status: number;
  readonly body: string;
  /** `undefined` if the response does not come from a member. */
  readonly error: MemberError | undefined;
  /** The member's message, or else the start of the body. */
  readonly text: string;
  /** What the user can do, to be appended to a message. May be empty. */
  readonly advice: string;
  /** A complete message, with the advice. */
  readonly message: string;
}

const TEXTS = z.array(z.string());
const FLAGS = z.record(z.string(), z.union([z.string(), z.boolean(), TEXTS]));
const PARTS = z.array(z.object({
  text: z.string(),
  option: z.optional(z.string()),
  command: z.optional(z.tuple([z.string(), TEXTS, FLAGS])),
}));

const MEMBER_ERROR = z.object({
  code: z.string(),
  message: z.string(),
  outcome: z.optional(z.enum(["notAppended", "unknown"])),
  movedTo: z.optional(z.string()),
  data: z.optional(z.unknown()),
  parts: z.optional(z.array(z.unknown())),
});
const ERROR_BODY = z.object({ error: MEMBER_ERROR });

type MemberError = z.infer<typeof MEMBER_ERROR>;

/** Timeout of a silent server. One that loses power never closes the connection. */
const IDLE_MS = 60_000;

/** Longest part of a response to print if it does not come from a member. */
const MAX_EXCERPT_LENGTH = 200;

/** Returns the error in a response's body, if a member has written it. */
export function parseMemberError(body: string): MemberError | undefined {
  return ERROR_BODY.safeParse(parseOrNull(body)).data?.error;
}

/** Formats a text from a member, which sends `parts` only if it has fields. */
export function formatReceived(
  reader: Reader | undefined,
  text: string,
  parts: unknown,
): string {
  const { data } = PARTS.safeParse(parts);
  return data ? formatFor(reader, new Phrase(...data)) : text;
}

/**
 * Returns a value that `fetch` accepts, because its own error would quote the
 * value. A bearer token may be the whole text of a token file.
 */
function cleanHeader(name: string, value: string): string {
  if (/^[\t -~\x80-\xff]*[\r\n]*$/.test(value)) {
    return value.trimEnd();
  }
  const subject = `Cannot send a request: the header ${name}`;
  if (/^bearer /i.test(value)) {
    const text = value.slice("bearer ".length);
    return `Bearer ${
      cleanValue(TOKENS, text, `${subject} has a token that`)[0]
    }`;
  }
  throw new TypeError(
    `${subject} contains a line break or another character that HTTP headers do not allow`,
  );
}

/**
 * A client of one URL. It follows no redirects, and never reuses a connection:
 * if a reused one breaks, Deno and Bun silently send the request again. A change
 * could then be applied twice, or be reported as refused.
 */
export class AdminClient {
  /** Names the server in errors, without the credentials in its URL. */
  readonly label: string;
  readonly #address: AdminAddress;
  readonly #options: AdminClientOptions;
  readonly #names: SettingNames;

  constructor(address: AdminAddress, options: AdminClientOptions) {
    const shown = redactUrls(`${address.url}`);
    this.label = options.role ? `the ${options.role} at ${shown}` : shown;
    this.#address = address;
    this.#options = options;
    this.#names = options.names ?? OPTION_NAMES;
  }

  /**
   * Resolves with any response. Without `timeoutMs`, it fails only if the server
   * goes silent.
   *
   * @throws {RaftError} `unreachable` if there is no response.
   */
  async send(
    path: string,
    request: AdminRequest = {},
  ): Promise<Response> {
    const { ca, cert, headers: common, key, url } = this.#address;
    const { signal } = this.#options;
    if (!URL.canParse(url)) {
      const message = `Cannot send a request to ${this.label}: it is not a URL`;
      throw new TypeError(message);
    }
    const headers = Object.fromEntries(
      Object.entries({ ...common, ...request.headers, connection: "close" })
        .map(([name, value]) => [name, cleanHeader(name, value)]),
    );
    const options = { ...request, ca, cert, headers, key, signal };
    try {
      const idleMs = request.timeoutMs ? Infinity : IDLE_MS;
      return await within(fetchWithCa(url + path, options), idleMs);
    } catch (error) {
      signal?.throwIfAborted();
      throw isLocalError(error) ? error : this.#unreachable(error);
    }
  }

  /**
   * Returns the JSON body of a response.
   *
   * @throws The result of `toError`, or `unreachable` if the connection breaks.
   */
  async read<T>(response: Response, schema: z.core.$ZodType<T>): Promise<T> {
    const { ok, status } = response;
    const body = await within(response.text(), IDLE_MS).catch((cause) => {
      throw this.#broken(cause, `the server responded with ${status}, but `);
    });
    const parsed = z.safeParse(schema, parseOrNull(body));
    if (ok && parsed.success) return parsed.data;
    throw this.#options.toError(this.describe(response, body));
  }

  /** Yields a body's bytes, and fails if its connection breaks or goes silent. */
  async *stream(
    body: ReadableStream<Uint8Array>,
    progress?: (bytes: number) => void,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const limit = <T>(read: Promise<T>) =>
      within(read, IDLE_MS).catch((cause) => {
        throw this.#broken(cause);
      });
    let done = 0;
    for await (const chunk of readChunks(body, this.#options.signal, limit)) {
      done += chunk.length;
      progress?.(done);
      yield chunk;
    }
  }

  /** Tells a member's error from the response of something else, such as a proxy. */
  describe(response: Response, body: string): FailedResponse {
    const { status } = response;
    const url = `${this.#address.url}`;
    const error = parseMemberError(body);
    if (error !== undefined) {
      const { code, data, parts } = error;
      const { reader } = this.#options;
      const message = formatReceived(reader, error.message, parts?.[0]);
      const text = data === undefined
        ? message
        : `${message}; data: ${JSON.stringify(data)}`;
      const hasSentToken = Object.keys(this.#address.headers ?? {})
        .some((name) => name.toLowerCase() === "authorization");
      const words = adviseOnCode(code, this.#names, hasSentToken, url);
      const advice = formatFor(reader, words);
      return { status, body, error, text, advice, message: text + advice };
    }
    const redirect = describeRedirect(response, response.url || url);
    if (redirect !== undefined) {
      const advice =
        `; redirects are not followed, so correct ${this.#names.url}`;
      const message =
        `Cannot use the response of ${this.label}: it is ${redirect}${advice}`;
      return { status, body, error, text: redirect, advice, message };
    }
    const isPage = body.trimStart().startsWith("<");
    const words = isPage ? body.replace(/<[^<>]*>/g, " ").trim() : "";
    const text = clip(
      (words || body).replace(/\s+/g, " ").trim(),
      MAX_EXCERPT_LENGTH,
    );
    const hint = proxyHint(url);
    const advice =
      `; check ${this.#names.url} and its path, such as /admin${hint}`;
    const message =
      `Cannot use the response of ${this.label}: it has status ${status} and the text "${text}", so it does not seem to come from a member${advice}`;
    return { status, body, error, text, advice, message };
  }

  #unreachable(error: unknown): RaftError {
    const url = `${this.#address.url}`;
    // The URL may contain credentials, and runtimes quote it in their errors
    // and in the errors' causes.
    const inner = unwrapFetchError(error);
    const cause = redactUrls(url) === url
      ? inner
      : redactUrls(messageOf(inner));
    // A request with TLS credentials uses no proxy.
    const { ca, cert } = this.#address;
    const hint = (ca ?? cert) === undefined ? proxyHint(url) : "";
    const reason = explainFetchError(cause, url, this.#names) + hint;
    const action = `Cannot reach ${this.label}`;
    return actionError("unreachable", action, reason, { cause });
  }

  #broken(cause: unknown, preface = ""): RaftError {
    const action = `Cannot read the response of ${this.label}`;
    const reason = `${preface}the connection broke: ${messageOf(cause)}`;
    return actionError("unreachable", action, reason, { cause });
  }
}
