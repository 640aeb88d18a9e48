/**
 * Streams backups to clients. Each running backup keeps an old state of the
 * machine alive, so their number and their duration are limited.
 *
 * @module
 */
import type { BackupOptions } from "../../host/options.ts";
import type { GroupBackup } from "../../host/snapshots/backup.ts";
import { NOT_CACHED, unavailable } from "../http_error.ts";

export const BACKUP_HEADERS: Readonly<Record<string, string>> = {
  "content-type": "application/octet-stream",
  "cache-control": NOT_CACHED,
};

export const MAX_BACKUPS = 4;
const DEFAULT_STALL_MS = 30_000;

/** Serves the backups of one member. */
export class Backups {
  readonly #stallMs: number;
  #count = 0;
  /** Callbacks that abort the running backups. */
  readonly #running = new Set<(reason: string) => void>();

  /** @param stallMs A backup fails if its client reads nothing for this long. */
  constructor(stallMs: number = DEFAULT_STALL_MS) {
    this.#stallMs = stallMs;
  }

  /** Number of running backups. */
  get count(): number {
    return this.#count;
  }

  /**
   * Streams a backup with backpressure from the client.
   *
   * @param isAllowed Returns false once the client's token has been revoked.
   * @throws {HttpError} 503, if too many backups are running.
   * @throws {RaftError} If the group cannot start the backup.
   */
  async respond(
    group: { backup(options?: BackupOptions): Promise<GroupBackup> },
    options: BackupOptions,
    isAllowed: () => boolean,
  ): Promise<Response> {
    if (this.#count >= MAX_BACKUPS) {
      throw unavailable(
        "overloaded",
        `Cannot back up: ${MAX_BACKUPS} backups are already running, which is the limit`,
      );
    }
    this.#count++;
    let backup: GroupBackup;
    try {
      backup = await group.backup(options);
    } catch (error) {
      this.#count--;
      throw error;
    }
    return new Response(this.#stream(backup, isAllowed), {
      headers: {
        ...BACKUP_HEADERS,
        "balsa-applied": `${backup.manifest.index}`,
      },
    });
  }

  /** Aborts all running backups. */
  close(): void {
    for (const end of this.#running) end("the member is stopping");
  }

  #stream(
    backup: GroupBackup,
    isAllowed: () => boolean,
  ): ReadableStream<Uint8Array<ArrayBuffer>> {
    const bytes = backup.chunks();
    let timer: ReturnType<typeof setTimeout> | undefined;
    let abort: (reason: string) => void = () => {};
    const end = () => {
      clearTimeout(timer);
      if (!this.#running.delete(abort)) return;
      this.#count--;
      // `bytes.return()` releases the backup only if reading has started.
      backup.release();
      bytes.return().catch(() => {});
    };
    const watch = () => {
      const reason = `the client read nothing for ${this.#stallMs} ms`;
      timer = setTimeout(() => abort(reason), this.#stallMs);
    };
    return new ReadableStream(
      {
        start: (controller) => {
          abort = (reason) => {
            end();
            controller.error(
              new Error(`Cannot continue the backup: ${reason}`),
            );
          };
          this.#running.add(abort);
          watch();
        },
        async pull(controller) {
          if (!isAllowed()) return abort("the token is no longer valid");
          clearTimeout(timer);
          try {
            const { done, value } = await bytes.next();
            if (done !== true) {
              // First, because `Deno.serve` may cancel the stream during `enqueue`.
              watch();
              return controller.enqueue(new Uint8Array(value));
            }
            controller.close();
            end();
          } catch (error) {
            end();
            throw error;
          }
        },
        cancel: end,
      },
      { highWaterMark: 0 },
    );
  }
}
