/**
 * Tells a witness which groups to run. A witness's member of the catalog
 * receives no commands, so the witness fetches the changes from another host
 * after each commit.
 *
 * @module
 */
import * as z from "zod/mini";
import { newerFormat } from "../../codec/minor_release.ts";
import { parseWith } from "../../codec/parse.ts";
import { isRaftError, type RaftError } from "../../contracts/errors.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import type { MemberAddress } from "../../core/types.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { LocalHost } from "../../host/local_host.ts";
import { sleep } from "../../util/timers.ts";
import {
  type CatalogEntry,
  groupOf,
  INITIAL_MEMBERS,
  isDraft,
} from "../list/entries.ts";
import type { Entries } from "../list/view.ts";

/** Asks a host for the changes of the list, or for a page of the whole list. */
export const LIST = "balsa.catalog.list";
/** How long the responder waits for a quorum before it sends a stale list. */
export const CATCH_UP_MS = 1_000;
const POLL_MS = 100;
/** Keeps a response below the size limit of a message. */
const PAGE_SIZE = 256;

const REQUEST = z.object({
  /** The revision up to which the witness knows all changes. */
  known: z.optional(z.int()),
  /** The first name of the page, if the whole list is sent. */
  from: z.optional(z.string()),
});
const COMMON = {
  name: z.string(),
  group: z.int(),
  created: z.int(),
  revision: z.int(),
};
const PAGE = z.object({
  id: z.int(),
  clusterId: z.int(),
  revision: z.int(),
  isCurrent: z.boolean(),
  /**
   * The names that have changed. Absent if the page is part of the whole list.
   */
  changed: z.optional(z.array(z.string())),
  /** The first name of the next page. */
  next: z.optional(z.string()),
  entries: z.array(z.unknown()),
});
const ENTRY = z.union([
  z.object({ ...COMMON, stage: z.enum(["active", "deleting"]) }),
  z.object({ ...COMMON, stage: z.literal("unclaimed"), owner: z.string() }),
  z.object({
    ...COMMON,
    stage: z.literal("bootstrapping"),
    members: INITIAL_MEMBERS,
  }),
]);

/** What a witness learns from one fetch. */
export interface ListUpdate {
  /** The entry is `undefined` if the name no longer has a group. */
  readonly changes: ReadonlyMap<string, CatalogEntry | undefined>;
  /** True if the list was read linearizably. */
  readonly isCurrent: boolean;
  /** No change up to this revision is missing. */
  readonly revision: number;
}

/**
 * Responds to a witness with the changes that it has missed. If they are unknown or do
 * not fit in a page, responds with a page of the whole list.
 */
export function toPage(
  request: unknown,
  { conf: { clusterId }, id }: GroupStatus,
  { isCurrent, list }: { readonly list: Entries; readonly isCurrent: boolean },
): unknown {
  const { from, known } = parseWith(REQUEST, request);
  const pageOf = (names: readonly string[]) => {
    const entries = names.map((name) => list.all.get(name))
      .filter((entry) => groupOf(entry) !== undefined)
      // A witness joins a draft like any other group.
      .map((one) => one && isDraft(one) ? { ...one, stage: "active" } : one);
    return { id, clusterId, entries, isCurrent, revision: list.revision };
  };
  const changed = known === undefined ? null : list.changedAfter(known);
  if (changed !== null && changed.size <= PAGE_SIZE) {
    return { ...pageOf([...changed]), changed: [...changed] };
  }
  const names: string[] = [];
  for (const next of list.names(from)) {
    if (names.length === PAGE_SIZE) return { ...pageOf(names), next };
    names.push(next);
  }
  return pageOf(names);
}

/**
 * Yields the changes of the list, until the member stops. Stale lists come
 * only before the first current one, so that the stored groups can vote while
 * the catalog has no quorum.
 *
 * @param moved New addresses that may not be in the configuration yet.
 */
export async function* followList(
  { catalog, host, moved = [] }: {
    readonly host: LocalHost;
    readonly catalog: Pick<AnyGroup, "status">;
    readonly moved: readonly MemberAddress[] | undefined;
  },
  signal: AbortSignal,
  onUnreadable: (error: RaftError) => void,
): AsyncGenerator<ListUpdate> {
  const names = new Set<string>();
  /** The revision of the latest current list. */
  let known: number | undefined;
  let fetchedIndex = -1;
  for (let turn = 0;; await sleep(POLL_MS, { clock: host.clock, signal })) {
    const { commitIndex, conf, members, stopped } = catalog.status();
    if (stopped !== null || signal.aborted) return;
    if (commitIndex === fetchedIndex) continue;
    const peers = [...moved, ...members]
      .filter(({ id }) => !conf.witnesses.includes(id));
    const peer = peers[turn % peers.length];
    const { clusterId } = conf;
    const update = peer &&
      await fetchUpdate(host, { ...peer, clusterId }, { known, names })
        .catch((error): undefined => {
          if (isRaftError(error, "unsupportedFormat")) onUnreadable(error);
        });
    if (update?.isCurrent) {
      const isSame = known !== undefined && update.changes.size === 0;
      fetchedIndex = commitIndex;
      known = update.revision;
      if (isSame) continue;
    } else {
      turn++;
      if (!update || known !== undefined) continue;
    }
    for (const [name, entry] of update.changes) {
      if (entry === undefined) names.delete(name);
      else names.add(name);
    }
    yield update;
  }
}

/**
 * Fetches the changes, or all pages of the list. The pages need not be from the
 * same revision, because the groups are independent.
 */
async function fetchUpdate(
  host: LocalHost,
  { address, clusterId, id }: MemberAddress & { readonly clusterId: number },
  { known, names }: { known: number | undefined; names: ReadonlySet<string> },
): Promise<ListUpdate> {
  const wait = { timeoutMs: 2 * CATCH_UP_MS };
  const ask = async (request: z.infer<typeof REQUEST>) => {
    const page = parseWith(
      PAGE,
      await host.request(address, LIST, request, wait),
    );
    // Another host may have taken over the address. Its list may be empty,
    // which would make the witness delete its groups.
    if (page.id === id && page.clusterId === clusterId) return page;
    throw new Error(
      `Cannot fetch the groups: the host at "${address}" is not member ${id} of this cluster`,
    );
  };
  let page = await ask({ known });
  const { changed = names, revision } = page;
  const pages = [page];
  while (page.next !== undefined) {
    pages.push(page = await ask({ from: page.next }));
  }
  const changes = new Map<string, CatalogEntry | undefined>();
  for (const name of changed) changes.set(name, undefined);
  for (const item of pages.flatMap(({ entries }) => entries)) {
    const entry = ENTRY.safeParse(item).data;
    if (!entry) {
      throw newerFormat("Cannot read the catalog", "an unknown entry");
    }
    changes.set(entry.name, entry);
  }
  return { changes, isCurrent: pages.every((one) => one.isCurrent), revision };
}
