/**
 * Runs the mover against the admin apps of two clusters.
 *
 * @module
 */
import * as z from "zod/mini";
import type { MovePlan } from "../../../catalog/list/entries.ts";
import { parseBaseUrl } from "../../../codec/kinds/url.ts";
import { abortSignal, callback, parseOptions } from "../../../codec/options.ts";
import { NAME } from "../../../host/settings.ts";
import {
  ADMIN_ADDRESS,
  type AdminAddress,
} from "../../../http/admin_client.ts";
import type { SettingNames } from "../../../http/advice.ts";
import { formatBytes } from "../../../util/format_bytes.ts";
import { NUMBER_PREFIX } from "../../../util/group_selector.ts";
import type { Flags } from "../../../util/quote_words.ts";
import { redactUrls } from "../../../util/redact.ts";
import type { Reader } from "../../../util/suggestions.ts";
import { sleep } from "../../../util/timers.ts";
import { uploadSchema } from "../../schemas.ts";
import { uploadBackup } from "../upload_backup.ts";
import { MoveClient } from "./move_client.ts";
import { runMover } from "./mover.ts";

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

const ADMIN_APP = z.strictObject({
  ...ADMIN_ADDRESS,
  url: z.pipe(ADMIN_ADDRESS.url, z.transform((url) => parseBaseUrl(url) ?? ""))
    .check(z.refine(Boolean, {
      error: "an HTTP or HTTPS URL without a query",
      params: { isTypeError: true, found: "is malformed" },
    })),
});

const OPTIONS = z.strictObject({
  from: ADMIN_APP,
  to: ADMIN_APP,
  cancel: z.optional(z.boolean()),
  force: z.optional(z.boolean()),
  lost: z.optional(z.array(z.string())),
  progress: z.optional(callback<(step: string) => void>()),
  signal: z.optional(abortSignal()),
});

/**
 * Moves a catalog's named group to another cluster, as `balsa groups move` does.
 *
 * It checks the destination, fences the group, copies it with its sessions,
 * idempotency keys, timers and tasks, and deletes it in the source. Meanwhile,
 * calls to the group get `groupMoving`, and afterwards `groupMoved`. No
 * acknowledged write is lost, and the two copies never both accept writes. The
 * source records the move, so after any failure it is safe to call this again,
 * from any process. See `docs/runbooks/tenants.md`.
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

/** What `balsa groups move` knows in addition to the options. */
interface MoveCommand {
  /** All URLs of the destination, including that of the option `to`. */
  readonly endpoints: readonly string[];
  /** The file of the destination's token, unless the source's token is used. */
  readonly toTokenFile?: string | undefined;
  /** Has the flags that reach the source. */
  readonly reader: Reader;
  readonly from: SettingNames;
  readonly to: SettingNames;
}

export async function moveGroupAmong(
  name: string,
  given: MoveGroupOptions,
  command?: MoveCommand,
): Promise<string> {
  parseOptions("Cannot move a group", z.object({ name: NAME }), { name });
  const options = parseOptions("Cannot move a group", OPTIONS, given);
  const { cancel = false, force = false, progress = () => {}, signal } =
    options;
  const urls = command?.endpoints ?? [options.to.url];
  const to = urls.map((url) => redactUrls(url)).join();
  const { accepted, flags: own } = command?.reader ??
    { accepted: [], flags: { endpoint: redactUrls(options.from.url) } };
  const connect = (side: "from" | "to", role: string, flags: Flags) =>
    new MoveClient(name, options[side], {
      role,
      names: command?.[side],
      reader: { accepted, flags },
      signal,
    });
  const source = connect("from", "source", own);
  const destination = connect("to", "destination", {
    ...own,
    endpoint: to,
    "token-file": command?.toTokenFile ?? own["token-file"],
  });
  const copy = async (move: MovePlan) => {
    // By number, so that a late request cannot get a later group with this name.
    const path = `/groups/${NUMBER_PREFIX}${move.group}/backup`;
    const response = await source.http.send(path);
    if (!response.ok || !response.body) {
      return await source.http.read(response, z.never());
    }
    try {
      const begun = await destination.post("restore", { move }, uploadSchema);
      await uploadBackup(begun, source.http.stream(response.body), {
        send: (path, init) => destination.http.send(path, init),
        read: (response) => destination.http.read(response, uploadSchema),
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
    urls: to,
    connection: { "to-token-file": command?.toTokenFile, ...own },
    cancel,
    force,
    lost: options.lost ?? [],
    copy,
    progress,
    sleep: (ms) => sleep(ms, signal && { signal }),
  });
}
