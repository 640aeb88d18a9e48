/**
 * Tells a witness which groups to run. Its member of the catalog receives no
 * commands, so it fetches the list from another host after each commit.
 *
 * @module
 */
import * as z from "zod/mini";
import { parseWith } from "../codec/parse.ts";
import type { GroupStatus } from "../contracts/status.ts";
import type { MemberAddress } from "../core/types.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import type { LocalHost } from "../host/raft_host.ts";
import { noop } from "../util/tasks.ts";
import { sleep } from "../util/timers.ts";
import { type CatalogEntry, INITIAL_MEMBERS } from "./entries.ts";

/** Name of the request. */
export const LIST = "balsa.catalog.list";
/** How long the responder waits for a quorum before it sends a stale list. */
export const CATCH_UP_MS = 1_000;
const POLL_MS = 100;
/** Keeps a response below the size limit of a message. */
const PAGE_SIZE = 256;

const REQUEST = z.object({ after: z.int(), known: z.optional(z.string()) });
const COMMON = {
  name: z.string(),
  group: z.int(),
  created: z.int(),
  revision: z.int(),
};
const PAGE = z.object({
  id: z.int(),
  clusterId: z.int(),
  version: z.string(),
  isCurrent: z.boolean(),
  entries: z.array(z.union([
    z.object({ ...COMMON, stage: z.enum(["active", "deleting"]) }),
    z.object({
      ...COMMON,
      stage: z.literal("bootstrapping"),
      members: INITIAL_MEMBERS,
    }),
  ])),
});

/** The catalog's entries, or one page of them. */
export interface GroupList {
  readonly entries: readonly CatalogEntry[];
  /** True if the list was read linearizably. */
  readonly isCurrent: boolean;
  /** Identifies the content. Missing if it changed between two pages. */
  readonly version?: string | undefined;
}

/** Responds to a witness. The page is empty if it knows this version. */
export function toPage(
  request: unknown,
  { conf: { clusterId }, id }: GroupStatus,
  { entries: all, isCurrent }: GroupList,
): GroupList & { readonly id: number; readonly clusterId: number } {
  const { after, known } = parseWith(REQUEST, request);
  // Unlike the machine's revision, this ignores the application's own keys.
  const newest = all.reduce((max, one) => Math.max(max, one.revision), 0);
  const version = `${newest} ${all.length}`;
  const entries = version === known ? [] : all.filter((one) => "group" in one)
    .filter(({ group }) => group > after)
    .sort((one, other) => one.group - other.group).slice(0, PAGE_SIZE);
  return { id, clusterId, entries, isCurrent, version };
}

/**
 * Yields the list whenever it changes, until the member stops. Stale lists come
 * only before the first current one, so that the stored groups can vote while
 * the catalog has no quorum.
 *
 * @param moved New addresses that the configuration may still lack.
 */
export async function* followList(
  { catalog, host, moved = [] }: {
    readonly host: LocalHost;
    readonly catalog: Pick<AnyGroup, "status">;
    readonly moved: readonly MemberAddress[] | undefined;
  },
  signal: AbortSignal,
): AsyncGenerator<GroupList> {
  let current: GroupList | undefined;
  let fetchedIndex = -1;
  for (let turn = 0;; await sleep(POLL_MS, { clock: host.clock, signal })) {
    const { commitIndex, conf, members, stopped } = catalog.status();
    if (stopped !== null || signal.aborted) return;
    if (commitIndex === fetchedIndex) continue;
    const peers = [...moved, ...members]
      .filter(({ id }) => !conf.witnesses.includes(id));
    const peer = peers[turn % peers.length];
    const list = peer &&
      await fetchList(host, { ...peer, clusterId: conf.clusterId }, current)
        .catch(noop);
    if (list?.isCurrent) {
      fetchedIndex = commitIndex;
      if (list.entries !== current?.entries) yield current = list;
    } else {
      turn++;
      if (list && current === undefined) yield list;
    }
  }
}

/** Groups are independent, so the pages need not be from the same instant. */
async function fetchList(
  host: LocalHost,
  { address, clusterId, id }: MemberAddress & { readonly clusterId: number },
  known: GroupList | undefined,
): Promise<GroupList> {
  const wait = { timeoutMs: 2 * CATCH_UP_MS };
  const ask = async (request: z.infer<typeof REQUEST>) => {
    const page = parseWith(
      PAGE,
      await host.request(address, LIST, request, wait),
    );
    // The list of a host that has taken over the address may be empty.
    if (page.id === id && page.clusterId === clusterId) return page;
    throw new Error(
      `Cannot fetch the groups: member ${id} has left "${address}"`,
    );
  };
  let page = await ask({ after: 0, known: known?.version });
  const { version } = page;
  if (version === known?.version) return { ...page, entries: known.entries };
  const pages = [page];
  for (let last; (last = page.entries[PAGE_SIZE - 1]); pages.push(page)) {
    page = await ask({ after: last.group });
  }
  return {
    entries: pages.flatMap(({ entries }) => entries),
    isCurrent: pages.every(({ isCurrent }) => isCurrent),
    ...pages.every((one) => one.version === version) && { version },
  };
}
