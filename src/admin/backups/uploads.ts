/**
 * Joins the parts of an uploaded backup into the stream of a restore.
 *
 * A large backup is uploaded in parts, because the application's server limits
 * each request: `Bun.serve` refuses more than 128 MiB and has no backpressure,
 * `node:http` allows five minutes, and proxies have limits too. Many clients
 * also miss an error response that arrives while they are still sending.
 *
 * @module
 */
import { RaftError } from "../../contracts/errors.ts";
import { noop } from "../../util/tasks.ts";
import { within } from "../../util/timers.ts";
import { badRequest, HttpError, unavailable } from "../http_error.ts";
import type { UploadBody } from "../schemas.ts";

export const MAX_RESTORES = 4;
/** An upload that gets no request for this long is canceled and forgotten. */
const STALL_MS = 30_000;
/** How long a request waits for the restore. `Bun.serve` allows 10 s. */
const RESPONSE_MS = 5_000;

/** Resolves with the number of the restored group. */
type Restore = (
  backup: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
) => Promise<number>;

/** The uploads to one host. */
export class Uploads {
  readonly #all = new Map<string, Upload>();

  /** @throws {HttpError} 503, if too many restores are running. */
  begin(bytes: number, restore: Restore): UploadBody {
    const running = [...this.#all.values()].filter((one) => one.isRunning);
    if (running.length >= MAX_RESTORES) {
      throw unavailable(
        "overloaded",
        `Cannot restore: ${MAX_RESTORES} restores are already running, which is the limit`,
      );
    }
    const upload = new Upload(bytes, restore, (id) => this.#all.delete(id));
    this.#all.set(upload.id, upload);
    return { upload: upload.id, offset: 0 };
  }

  /** @throws {HttpError} 404, if this host does not know the upload. */
  get(id: string): Pick<Upload, "append"> {
    const upload = this.#all.get(id);
    if (upload !== undefined) return upload;
    throw new HttpError(
      404,
      "noSuchUpload",
      "Cannot continue the restore: this member does not know the upload. The upload has stalled, the member has restarted, or a load balancer keeps choosing other members",
      { details: { outcome: "unknown" } },
    );
  }

  close(): void {
    for (const upload of this.#all.values()) upload.end("stopped");
  }
}

/** Accepts a part only when the restore has consumed the previous one. */
class Upload {
  readonly id: string = crypto.randomUUID();
  isRunning = true;
  /** The size of the backup, or an upper limit until the last part has arrived. */
  #bytes: number;
  readonly #onEnd: (id: string) => void;
  readonly #ending = new AbortController();
  readonly #restored: Promise<number>;
  #offset = 0;
  /** Resolves when the restore needs a part, or has ended. */
  #idle = Promise.withResolvers<void>();
  #deliver: ((part: readonly Uint8Array[]) => void) | undefined;
  #timer: ReturnType<typeof setTimeout> | undefined;

  constructor(bytes: number, restore: Restore, onEnd: (id: string) => void) {
    this.#bytes = bytes;
    this.#onEnd = onEnd;
    this.#restored = restore(this.#chunks(), this.#ending.signal);
    void this.#restored.catch(noop).then(() => {
      this.isRunning = false;
      this.#idle.resolve();
    });
    this.#resetStallTimer();
  }

  /**
   * Passes a part to the restore. A part at any other than the next offset is
   * ignored, so a request can be retried.
   *
   * @throws The error of the restore.
   */
  async append(
    at: number,
    part: readonly Uint8Array[],
    { isLast = false } = {},
  ): Promise<UploadBody> {
    const end = part.reduce((sum, { length }) => sum + length, at);
    if (end > this.#bytes) {
      throw badRequest(
        `Cannot accept the part: it ends at byte ${end}, expected at most ${this.#bytes}`,
      );
    }
    this.#resetStallTimer();
    await within(this.#idle.promise, RESPONSE_MS).catch(noop);
    const group = this.isRunning ? undefined : await this.#restored;
    if (this.isRunning && this.#deliver && at === this.#offset) {
      this.#deliver(part);
      this.#deliver = undefined;
      this.#idle = Promise.withResolvers<void>();
      this.#offset = end;
      if (isLast) this.#bytes = end;
    }
    return { upload: this.id, offset: this.#offset, group };
  }

  end(code: "stopped" | "timeout"): void {
    clearTimeout(this.#timer);
    const outcome = this.#offset < this.#bytes ? "notAppended" : "unknown";
    const message = "Cannot continue the restore: its upload has ended";
    this.#ending.abort(new RaftError(code, message, { outcome }));
    this.#onEnd(this.id);
  }

  #resetStallTimer(): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.end("timeout"), STALL_MS);
  }

  async *#chunks(): AsyncGenerator<Uint8Array, void, undefined> {
    while (this.#offset < this.#bytes) {
      yield* await new Promise<readonly Uint8Array[]>((resolve) => {
        this.#deliver = resolve;
        this.#idle.resolve();
      });
    }
  }
}
