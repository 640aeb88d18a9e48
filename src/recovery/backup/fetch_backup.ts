/**
 * Downloads a backup from a running member.
 *
 * @module
 */
import * as z from "zod/mini";
import { PATH } from "../../codec/kinds/path.ts";
import {
  abortSignal,
  callback,
  type OptionShape,
  parseOptions,
} from "../../codec/options.ts";
import { RaftError } from "../../contracts/errors.ts";
import {
  ADMIN_ADDRESS,
  type AdminAddress,
  AdminClient,
} from "../../http/admin_client.ts";
import { proxyHint } from "../../util/proxy.ts";
import { writeBackup } from "./backup_directory.ts";
import type { ProgressListener } from "../groups/copy_group.ts";
import { createFile } from "../files/create_file.ts";
import type { CheckedBackup } from "../restore/restore.ts";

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

const OPTIONS = z.strictObject(
  {
    ...ADMIN_ADDRESS,
    file: PATH,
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
  options = parseOptions("Cannot fetch a backup", OPTIONS, options);
  const { file } = options;
  const checked = await createFile(
    file,
    (part) => writeBackup(readChunks(options), part),
  );
  return { file, ...checked };
}

async function* readChunks(options: FetchBackupOptions) {
  const refuse = (what: string): RaftError =>
    new RaftError(
      "unreachable",
      `Cannot get a backup from ${client.label}: the server responded with ${what}`,
    );
  const client = new AdminClient(options, {
    signal: options.signal,
    toError: ({ advice, status, text }) =>
      refuse(`${status}: ${text}${advice}`),
  });
  const response = await client.send("");
  const { body, headers, ok } = response;
  if (ok && headers.get("content-type")?.startsWith("text/html")) {
    body?.cancel().catch(() => {});
    const hint = proxyHint(options.url);
    throw refuse(
      `a web page. The admin app serves backups at its route /backup${hint}`,
    );
  }
  if (!ok || body === null) return await client.read(response, z.never());
  yield* client.stream(body, options.progress);
}
