/**
 * Sends a backup to a restore, in the parts that `uploads.ts` joins again.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import { parseMemberError } from "../../http/admin_client.ts";
import { MAX_PART_BYTES, type UploadBody } from "../schemas.ts";

/**
 * Only one host knows an upload, so behind a load balancer, a part is sent until
 * it reaches that host. After this many misses in a row, the host has lost it.
 */
const MAX_MISSES = 100;
/** How long a restore may take after its upload, beyond the time of the upload. */
const RESTORE_MS = 600_000;

interface UploadOptions {
  readonly send: (
    path: string,
    init: { method: "PUT"; body: Uint8Array<ArrayBuffer> },
  ) => Promise<Response>;
  /** Rejects if the response is an error. */
  readonly read: (response: Response) => Promise<UploadBody>;
  /** Called before each request. */
  readonly progress: (sentBytes: number, isComplete: boolean) => void;
}

/** Returns the number of the restored group. */
export async function uploadBackup(
  { upload }: UploadBody,
  chunks: AsyncIterable<Uint8Array>,
  { progress, read, send }: UploadOptions,
): Promise<number> {
  const startedAt = performance.now();
  let offset = 0;
  const put = async (
    body: Uint8Array<ArrayBuffer>,
    { isLast = false } = {},
  ) => {
    const path = `/uploads/${upload}?offset=${offset}${
      isLast ? "&last=yes" : ""
    }`;
    progress(offset, isLast);
    for (let misses = 0;; misses++) {
      const response = await send(path, { method: "PUT", body });
      // The restore itself can fail with 404 too, and reports that only once.
      const isMiss = response.status === 404 &&
        parseMemberError(await response.clone().text())?.code ===
          "noSuchUpload";
      if (!isMiss || misses === MAX_MISSES) {
        return await read(response);
      }
      await response.arrayBuffer();
    }
  };
  for await (const part of toParts(chunks)) {
    for (const end = offset + part.length; offset < end;) {
      const reply = await put(part);
      if (reply.group !== undefined) return reply.group;
      if (reply.offset === end) offset = end;
    }
  }
  const deadline = 2 * performance.now() - startedAt + RESTORE_MS;
  while (performance.now() < deadline) {
    const { group } = await put(new Uint8Array(), { isLast: true });
    if (group !== undefined) return group;
  }
  throw new RaftError("timeout", "The restore has not finished in time");
}

async function* toParts(
  chunks: AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  let [part, length] = [new Uint8Array(MAX_PART_BYTES), 0];
  for await (let chunk of chunks) {
    while (chunk.length > 0) {
      const slice = chunk.subarray(0, MAX_PART_BYTES - length);
      part.set(slice, length);
      length += slice.length;
      chunk = chunk.subarray(slice.length);
      if (length < MAX_PART_BYTES) continue;
      yield part;
      [part, length] = [new Uint8Array(MAX_PART_BYTES), 0];
    }
  }
  yield part.slice(0, length);
}
