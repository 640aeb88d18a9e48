/**
 * Downloads a backup from a running member.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
  text,
} from "../../codec/options.ts";
import { messageOf, RaftError } from "../../contracts/errors.ts";
import { isLocalError, unwrapFetchError } from "../../util/fetch_errors.ts";
import { parseOrNull } from "../../util/parse_json.ts";
import { proxyHint } from "../../util/proxy.ts";
import { checkHeaderValue, redactUrls } from "../../util/redact.ts";
import { within } from "../../util/timers.ts";
import { writeBackup } from "./backup_directory.ts";
import type { ProgressListener } from "../groups/copy_group.ts";
import { createFile } from "../files/create_file.ts";
import { fetchWithCa, type FetchWithCaOptions } from "./fetch_with_ca.ts";
import type { CheckedBackup } from "../restore/restore.ts";

/** Where an admin app is, and the credentials that it needs. */
export interface AdminAddress {
  /** The URL at which the admin app is mounted. */
  readonly url: string | URL;
  /** Headers of the request, for example `authorization`. @default {none} */
  readonly headers?: Readonly<Record<string, string>> | undefined;
  /**
   * Certificates of the authorities to trust for an `https:` URL, in PEM. On
   * Deno, those of the system remain trusted too; see
   * `docs/deployment/security.md`.
   *
   * @default {those of the system}
   */
  readonly ca?: string | undefined;
  /** The certificate that the client presents, in PEM. @default {none} */
  readonly cert?: string | undefined;
  /** The private key of `cert`, in PEM. @default {none} */
  readonly key?: string | undefined;
}

/** Options of {@linkcode fetchBackup}. */
export interface FetchBackupOptions extends AdminAddress {
  /** URL of the backup. The admin app serves it at `/backup`. */
  readonly url: string | URL;
  /** Path of the file to create. It must not exist. */
  readonly file: string;
  /** Receives the number of downloaded bytes. */
  readonly progress?: ProgressListener | undefined;
  /** Cancels the download. No file remains. */
  readonly signal?: AbortSignal | undefined;
}

/**
 * Timeout of a silent download. A server that loses power never closes the
 * connection.
 */
const IDLE_TIMEOUT_MS = 60_000;

const ERROR_BODY = z.object({ error: z.object({ message: z.string() }) });

export const ADMIN_ADDRESS = {
  url: z.union([z.string(), z.instanceof(URL)], { error: "a URL" }),
  headers: z.optional(
    z.record(z.string(), z.string(), { error: "a plain object" }),
  ),
  ca: z.optional(z.string()),
  cert: z.optional(z.string()),
  key: z.optional(z.string()),
};

const OPTIONS = z.strictObject(
  {
    ...ADMIN_ADDRESS,
    file: text(),
    progress: z.optional(callback<ProgressListener>()),
    signal: z.optional(abortSignal()),
  } satisfies OptionShape<FetchBackupOptions>,
);

/**
 * Downloads a backup into a file and verifies it. On success the file is
 * complete and durable; on failure none is left. If the process is killed at
 * the very end, an empty file can remain.
 *
 * @throws {ToolError} If the file exists already.
 * @throws {RaftError} `unreachable` if the member does not respond with a
 *   backup or the connection breaks; `corrupt` if the backup is incomplete or
 *   damaged.
 */
export async function fetchBackup(
  options: FetchBackupOptions,
): Promise<CheckedBackup> {
  const { file } = parseOptions("Cannot fetch a backup", OPTIONS, options);
  const checked = await createFile(
    file,
    (part) => writeBackup(readChunks(options), part),
  );
  return { file, ...checked };
}

/** Resolves with any response, and rejects with `unreachable` if there is none. */
export async function requestAdmin(
  { ca, cert, headers, key, signal, url }: Omit<FetchBackupOptions, "file">,
  init?: Pick<FetchWithCaOptions, "body" | "method">,
): Promise<Response> {
  const shown = redactUrls(`${url}`);
  if (!URL.canParse(url)) {
    throw new TypeError(`Cannot send a request to ${shown}: it is not a URL`);
  }
  for (const [name, value] of Object.entries(headers ?? {})) {
    checkHeaderValue(`Cannot send a request: the header ${name}`, value);
  }
  try {
    const options = { ...init, ca, cert, headers, key, signal };
    return await within(fetchWithCa(url, options), IDLE_TIMEOUT_MS);
  } catch (cause) {
    signal?.throwIfAborted();
    if (isLocalError(cause)) throw cause;
    // The URL may contain credentials, and runtimes quote it in their errors
    // and in the errors' causes.
    const inner = unwrapFetchError(cause);
    const safe = shown === `${url}` ? inner : redactUrls(messageOf(inner));
    throw unreachable(`Cannot reach ${shown}`, safe, proxyHint(url));
  }
}

async function requestBackup(
  options: FetchBackupOptions,
): Promise<ReadableStream<Uint8Array>> {
  const response = await requestAdmin(options);
  const [shown, hint] = [redactUrls(`${options.url}`), proxyHint(options.url)];
  if (
    response.ok && response.headers.get("content-type")?.startsWith("text/html")
  ) {
    response.body?.cancel().catch(() => {});
    throw new RaftError(
      "unreachable",
      `Cannot get a backup from ${shown}: the server responded with a web page. The admin app serves backups at its route /backup${hint}`,
    );
  }
  if (response.ok && response.body !== null) return response.body;
  const problem =
    `Cannot get a backup from ${shown}: the server responded with ${response.status}`;
  const text = await readResponse(response, problem);
  const reason = ERROR_BODY.safeParse(parseOrNull(text)).data?.error.message;
  throw new RaftError(
    "unreachable",
    `${problem}: ${(reason ?? text).slice(0, 1_000)}${hint}`,
  );
}

/** @param context Begins the message if the connection breaks. */
export function readResponse(
  response: Response,
  context: string,
): Promise<string> {
  return within(response.text(), IDLE_TIMEOUT_MS).catch((cause) => {
    throw unreachable(`${context}, but the connection broke`, cause);
  });
}

async function* readChunks(options: FetchBackupOptions) {
  yield* readBody(await requestBackup(options), options);
}

/** Yields a backup's bytes, and fails if its connection breaks or goes silent. */
export async function* readBody(
  body: ReadableStream<Uint8Array>,
  { progress, signal }: Pick<FetchBackupOptions, "progress" | "signal">,
): AsyncGenerator<Uint8Array, void, undefined> {
  const reader = body.getReader();
  // On Deno, an aborted request does not always end a read of its body.
  const cancel = () => reader.cancel().catch(() => {});
  signal?.addEventListener("abort", cancel);
  if (signal?.aborted === true) cancel();
  let done = 0;
  try {
    for (;;) {
      const next = await within(reader.read(), IDLE_TIMEOUT_MS).catch(
        connectionLost,
      );
      signal?.throwIfAborted();
      if (next.done) return;
      done += next.value.length;
      progress?.(done);
      yield next.value;
    }
  } finally {
    signal?.removeEventListener("abort", cancel);
    cancel();
  }
}

function unreachable(problem: string, cause: unknown, hint = ""): RaftError {
  const reason = messageOf(cause) + hint;
  return new RaftError("unreachable", `${problem}: ${reason}`, { cause });
}

function connectionLost(cause: unknown): never {
  throw unreachable("Cannot continue the backup: the connection broke", cause);
}
