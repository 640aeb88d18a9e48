/**
 * Runs the mover against the admin apps of two clusters.
 *
 * @module
 */
import * as z from "zod/mini";
import type { MovePlan } from "../../../catalog/list/entries.ts";
import { MOVE_STEPS } from "../../../catalog/moves.ts";
import { abortSignal, callback, parseOptions } from "../../../codec/options.ts";
import {
  httpStatusOf,
  RaftError,
  type RaftErrorCode,
} from "../../../contracts/errors.ts";
import { NAME } from "../../../host/settings.ts";
import {
  ADMIN_ADDRESS,
  type AdminAddress,
  readBody,
  readResponse,
  requestAdmin,
} from "../../../recovery/backup/fetch_backup.ts";
import type { FetchWithCaOptions } from "../../../recovery/backup/fetch_with_ca.ts";
import { formatBytes } from "../../../util/format_bytes.ts";
import { NUMBER_PREFIX } from "../../../util/group_selector.ts";
import { parseOrNull } from "../../../util/parse_json.ts";
import { redactUrls } from "../../../util/redact.ts";
import { sleep, within } from "../../../util/timers.ts";
import { errorSchema, uploadSchema } from "../../schemas.ts";
import { uploadBackup } from "../upload_backup.ts";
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
   * Ends an unfinished move whose destination responds, but cannot confirm whether
   * the group has arrived. With `cancel`, you confirm that it has no copy of the
   * group. Otherwise, you confirm that its group of this name is the moved one.
   *
   * @default {false}
   */
  readonly force?: boolean | undefined;
  /**
   * The deployment names of clusters that may have the group of an unfinished
   * move, but cannot be asked: its destination, or the cluster to which that has
   * moved the group on. You confirm that they will never serve it. Naming a
   * destination that responds, or any other cluster, is refused.
   *
   * @default {[]}
   */
  readonly lost?: readonly string[] | undefined;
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
  lost: z.optional(z.array(z.string())),
  progress: z.optional(callback()),
  signal: z.optional(abortSignal()),
});

const MAX_EXCERPT_LENGTH = 200;
const PROBE_MS = 5_000;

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
export function moveGroup(
  name: string,
  options: MoveGroupOptions,
): Promise<string> {
  return moveGroupAmong(name, options);
}

/** @param endpoints All known URLs of the destination, including that of `to`. */
export async function moveGroupAmong(
  name: string,
  options: MoveGroupOptions,
  endpoints?: readonly string[],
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
  const urls = endpoints ?? [`${options.to.url}`];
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
    findResponder: () => destination.findResponder(urls),
    urls: urls.map((url) => redactUrls(url)).join(),
    cancel,
    force,
    lost: options.lost ?? [],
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
  #hasResponded = false;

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
    this.#hasResponded ||= ok && parsed.success || isMemberError(text);
    if (ok && parsed.success) return parsed.data;
    throw toError(status, text, context);
  }

  /** Also tries each URL with the other scheme, which is the likeliest mistake. */
  async findResponder(urls: readonly string[]): Promise<string | undefined> {
    if (this.#hasResponded) return redactUrls(this.#base);
    const candidates = urls.flatMap((text) => {
      const { host, pathname } = new URL(text);
      const rest = host + pathname.replace(/\/$/, "");
      return [`https://${rest}`, `http://${rest}`];
    });
    const end = new AbortController();
    const probes = candidates.map((base) =>
      within(this.#probe(base, end.signal), PROBE_MS).catch(() => false)
    );
    const responds = await Promise.all(probes);
    end.abort();
    this.#signal?.throwIfAborted();
    return candidates.find((_, at) => responds[at]);
  }

  /** Sends no token and no input, so a member responds with an error. */
  async #probe(base: string, signal: AbortSignal): Promise<boolean> {
    const { ca, cert, key } = base.startsWith("https:") ? this.#address : {};
    const url = `${base}/groups/-/move/describe`;
    const address = { ca, cert, key, signal, url };
    const response = await requestAdmin(address, { method: "POST" });
    return isMemberError(await response.text());
  }
}

function isMemberError(text: string): boolean {
  return errorSchema.safeParse(parseOrNull(text)).success;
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
