/**
 * Runs the mover against the admin apps of two clusters.
 *
 * @module
 */
import * as z from "zod/mini";
import type { MovePlan } from "../../catalog/entries.ts";
import { MOVE_STEPS } from "../../catalog/moves.ts";
import { abortSignal, callback, parseOptions } from "../../codec/options.ts";
import {
  httpStatusOf,
  messageOf,
  RaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import { NAME } from "../../host/settings.ts";
import {
  ADMIN_ADDRESS,
  type AdminAddress,
  readBody,
  requestAdmin,
} from "../../recovery/backup/fetch_backup.ts";
import type { FetchWithCaOptions } from "../../recovery/backup/fetch_with_ca.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import { parseOrNull } from "../../util/parse_json.ts";
import { redactUrls } from "../../util/redact.ts";
import { sleep, within } from "../../util/timers.ts";
import { errorSchema, uploadSchema } from "../schemas.ts";
import { uploadBackup } from "../upload_client.ts";
import { runMover, type RunStep } from "./mover.ts";

/** Options of {@linkcode moveGroup}. */
export interface MoveGroupOptions {
  /** The admin app of the cluster that has the group, on any host or load balancer. */
  readonly from: AdminAddress;
  /** The admin app of the destination. */
  readonly to: AdminAddress;
  /** Undoes an unfinished move, unless the group has arrived. @default {false} */
  readonly cancel?: boolean | undefined;
  /**
   * Ends an unfinished move although the destination was lost or recovered, and
   * cannot confirm whether the group has arrived. With `cancel`, you confirm that
   * it is shut down for good or does not serve the group. Otherwise, you confirm
   * that its group of this name is the moved one.
   *
   * @default {false}
   */
  readonly force?: boolean | undefined;
  /** Receives a short description of the current step. */
  readonly progress?: ((text: string) => void) | undefined;
  /** Stops the mover. This leaves a move that has begun unfinished. */
  readonly signal?: AbortSignal | undefined;
}

const OPTIONS = z.strictObject({
  from: z.strictObject(ADMIN_ADDRESS),
  to: z.strictObject(ADMIN_ADDRESS),
  cancel: z.optional(z.boolean()),
  force: z.optional(z.boolean()),
  progress: z.optional(callback()),
  signal: z.optional(abortSignal()),
});

/** Timeout for the body of a response other than a backup. */
const BODY_MS = 60_000;
const MAX_EXCERPT_LENGTH = 200;

/**
 * Moves a catalog's named group to another cluster, as `balsa groups move` does.
 *
 * It checks the destination, fences the group, copies it with its sessions,
 * idempotency keys, timers and tasks, and deletes it in the source. Meanwhile,
 * calls to the group get `groupMoving`, and afterwards `groupMoved`. No
 * acknowledged write is lost, and the two copies never both accept writes. The
 * source records the move, so after any failure it is safe to call this again,
 * from any process. See `docs/runbooks/move-tenant.md`.
 *
 * @returns The deployment name of the cluster that serves the group.
 * @throws {TypeError | RangeError} If an argument is invalid.
 * @throws {RaftError} `groupMoving` if the move is unfinished, which leaves the
 * group unavailable until you call this again. With other codes, such as
 * `groupExists`, `storeFull` or `unsupportedFormat`, the move was refused or canceled.
 *
 * @example Move a tenant
 * ```ts
 * import { RaftHost } from "@balsa/raft";
 * import { adminApp, moveGroup } from "@balsa/raft/admin";
 * import { startCatalog } from "@balsa/raft/catalog";
 * import { KvMachine } from "@balsa/raft/machines/kv";
 * import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";
 *
 * await using stack = new AsyncDisposableStack();
 * const token = crypto.randomUUID();
 * async function start(deployment: string) {
 *   const storage = new MemoryStorage();
 *   const transport = new MemoryNetwork().transport();
 *   const options = { deployment, address: "a:1", storage, transport };
 *   const host = stack.use(await RaftHost.start(options));
 *   const newMachine = () => new KvMachine();
 *   const catalog = await startCatalog(host, { members: ["a:1"], newMachine });
 *   const { fetch } = adminApp(host, { token });
 *   const { addr } = stack.use(Deno.serve({ port: 0 }, fetch));
 *   const headers = { authorization: `Bearer ${token}` };
 *   return { admin: { url: `http://127.0.0.1:${addr.port}`, headers }, catalog };
 * }
 * const [east, west] = [await start("east"), await start("west")];
 * await east.catalog.create("acme");
 * await moveGroup("acme", { from: east.admin, to: west.admin }); // "west"
 * ```
 */
export async function moveGroup(
  name: string,
  options: MoveGroupOptions,
): Promise<string> {
  parseOptions("Cannot move a group", z.object({ name: NAME }), { name });
  parseOptions("Cannot move a group", OPTIONS, options);
  const { cancel = false, force = false, progress = () => {}, signal } =
    options;
  const source = new AdminClient("source", options.from, { name, signal });
  const destination = new AdminClient("destination", options.to, {
    name,
    signal,
  });
  const copy = async (move: MovePlan) => {
    // By number, so that a late request cannot get a later group with this name.
    const path = `/groups/${NUMBER_PREFIX}${move.group}/backup`;
    const response = await source.send(path, {});
    if (!response.ok || !response.body) return await source.fail(response);
    try {
      const body = JSON.stringify({ move });
      const begun = await destination.post("restore", body, uploadSchema);
      await uploadBackup(begun, readBody(response.body, { signal }), {
        send: (path, init) => destination.send(path, init),
        read: (response) => destination.read(response, uploadSchema),
        progress: (bytes, isComplete) =>
          progress(
            isComplete
              ? "waiting for the destination's hosts"
              : `copying ${formatBytes(bytes)}`,
          ),
      });
    } finally {
      response.body.cancel().catch(() => {});
    }
  };
  return await runMover({
    name,
    id: crypto.randomUUID(),
    source: source.runStep,
    destination: destination.runStep,
    cancel,
    force,
    copy,
    progress,
    sleep: (ms) => sleep(ms, signal && { signal }),
  });
}

interface Schema<T> {
  safeParse(json: unknown): { success: true; data: T } | { success: false };
}

class AdminClient {
  readonly #address: AdminAddress;
  readonly #base: string;
  readonly #label: string;
  readonly #name: string;
  readonly #signal: AbortSignal | undefined;

  constructor(
    role: "source" | "destination",
    address: AdminAddress,
    { name, signal }: { name: string; signal: AbortSignal | undefined },
  ) {
    this.#address = address;
    this.#base = `${address.url}`.replace(/\/$/, "");
    this.#label = `the ${role} at ${redactUrls(this.#base)}`;
    this.#name = name;
    this.#signal = signal;
  }

  readonly runStep: RunStep = (step, input) =>
    this.post(
      `move/${step}`,
      JSON.stringify({ input }),
      MOVE_STEPS[step][1] as Schema<never>,
    );

  async post<T>(route: string, body: string, schema: Schema<T>): Promise<T> {
    const path = `/groups/${encodeURIComponent(this.#name)}/${route}`;
    const response = await this.send(path, { method: "POST", body });
    return await this.read(response, schema);
  }

  send(
    path: string,
    init: Pick<FetchWithCaOptions, "body" | "method">,
  ): Promise<Response> {
    const url = this.#base + path;
    return requestAdmin({ ...this.#address, url, signal: this.#signal }, init);
  }

  async read<T>(response: Response, schema: Schema<T>): Promise<T> {
    if (!response.ok) return await this.fail(response);
    const text = await this.#readText(response);
    const parsed = schema.safeParse(parseOrNull(text));
    if (parsed.success) return parsed.data;
    throw this.#toError(response.status, text);
  }

  async fail(response: Response): Promise<never> {
    throw this.#toError(response.status, await this.#readText(response));
  }

  #readText(response: Response): Promise<string> {
    return within(response.text(), BODY_MS).catch((cause) => {
      this.#signal?.throwIfAborted();
      const message = `The connection to ${this.#label} broke: ${
        messageOf(cause)
      }`;
      throw new RaftError("unreachable", message, { cause });
    });
  }

  #toError(status: number, text: string): RaftError {
    const { error } = errorSchema.safeParse(parseOrNull(text)).data ?? {};
    const code = error?.code as RaftErrorCode;
    if (error && httpStatusOf(code)) {
      return new RaftError(code, error.message, { outcome: error.outcome });
    }
    const excerpt = text.replace(/<.*?>/gs, " ").replace(/\s+/g, " ").trim();
    const reason = error?.message ??
      `"${
        excerpt.slice(0, MAX_EXCERPT_LENGTH)
      }", which does not come from a member. Check the URL, and any proxy in between`;
    return new RaftError(
      status === 401
        ? "forbidden"
        : status < 500
        ? "unsupported"
        : error
        ? "noLeader"
        : "unreachable",
      `Got status ${status} from ${this.#label}: ${reason}`,
      { outcome: error?.outcome },
    );
  }
}
