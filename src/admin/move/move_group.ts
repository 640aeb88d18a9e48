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
  RaftError,
  type RaftErrorCode,
} from "../../contracts/errors.ts";
import { NAME } from "../../host/settings.ts";
import {
  ADMIN_ADDRESS,
  type AdminAddress,
  readBody,
  readResponse,
  requestAdmin,
} from "../../recovery/backup/fetch_backup.ts";
import type { FetchWithCaOptions } from "../../recovery/backup/fetch_with_ca.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { NUMBER_PREFIX } from "../../util/group_selector.ts";
import { parseOrNull } from "../../util/parse_json.ts";
import { redactUrls } from "../../util/redact.ts";
import { sleep } from "../../util/timers.ts";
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
   * it is shut down for good, or neither serves the group nor has moved it to a
   * cluster that does. Otherwise, you confirm that its group of this name is the
   * moved one.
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
 * import { serve } from "@hono/node-server";
 * import { once } from "node:events";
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
 *   const server = stack.use(serve({ fetch, port: 0 }));
 *   await once(server, "listening");
 *   const { port } = server.address() as { port: number };
 *   const headers = { authorization: `Bearer ${token}` };
 *   return { admin: { url: `http://127.0.0.1:${port}`, headers }, catalog };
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
    if (!response.ok || !response.body) {
      return await source.read(response, z.never());
    }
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
      MOVE_STEPS[step][1] as never,
    );

  async post<T>(
    route: string,
    body: string,
    schema: z.core.$ZodType<T>,
  ): Promise<T> {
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

  async read<T>(response: Response, schema: z.core.$ZodType<T>): Promise<T> {
    const { ok, status } = response;
    const context = `Got status ${status} from ${this.#label}`;
    const text = await readResponse(response, context);
    const parsed = z.safeParse(schema, parseOrNull(text));
    if (ok && parsed.success) return parsed.data;
    throw toError(status, text, context);
  }
}

function toError(status: number, text: string, context: string): RaftError {
  const { error } = errorSchema.safeParse(parseOrNull(text)).data ?? {};
  const options = { outcome: error?.outcome };
  const code = error?.code as RaftErrorCode;
  if (error && typeof httpStatusOf(code) === "number") {
    return new RaftError(code, error.message, options);
  }
  const page = text.replace(/<[^<>]*>/g, " ").replace(/\s+/g, " ").trim();
  const reason = error?.message ??
    `"${
      page.slice(0, MAX_EXCERPT_LENGTH)
    }", which does not come from a member. Check the URL, and any proxy in between`;
  // Only a proxy's error shows that no member responds.
  const outage = error ? "noLeader" : "unreachable";
  const refusal = status === 401 ? "forbidden" : "unsupported";
  return new RaftError(
    status < 500 ? refusal : outage,
    `${context}: ${reason}`,
    options,
  );
}
