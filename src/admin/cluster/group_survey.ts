/**
 * Lists the groups with their problems on all hosts. A follower knows nothing
 * about the other followers, so every host is asked, with one request for all
 * of its groups. Quiesced groups stay quiesced.
 *
 * @module
 */
import * as z from "zod";
import { ownProblems, sizeOf } from "../../contracts/host_metrics.ts";
import type { GroupStatus, MemberStatus } from "../../contracts/status.ts";
import { accessOf, isHealthy } from "../../host/access.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import type { Guard } from "../http/guard.ts";
import type { HostView, ViewedGroup } from "./host_view.ts";
import {
  hasNoAdminApp,
  type PeerOperation,
  shareOperation,
} from "./share_operation.ts";
import type { GroupBody } from "../schemas.ts";

const RESPONSE_MS = 2_000;
/** Number of groups that are read before the host gets its next turn. */
const SLICE_COUNT = 500;

/**
 * Pairs of a problem and the numbers of the groups that have it. This form fits
 * into one message even if 10,000 groups have several problems each. Anyone
 * with read access sees the texts, so they must not quote paths or data.
 */
const findingsSchema = z.array(z.tuple([z.string(), z.array(z.int())]));
type Findings = z.infer<typeof findingsSchema>;

/** The responses of all hosts, including this one. */
interface Responses {
  readonly findings: Findings;
  /** The addresses of the hosts that have not responded. */
  readonly silent: readonly string[];
}

export class GroupSurvey {
  readonly #view: HostView;
  readonly #guard: Guard;
  readonly #ask: PeerOperation<null, Findings>;
  /** Concurrent callers share one survey, so that they cannot flood the peers. */
  #asking: Promise<Responses> | undefined;

  constructor(view: HostView, guard: Guard) {
    this.#view = view;
    this.#guard = guard;
    this.#ask = shareOperation(view, "survey", {
      input: z.null(),
      output: findingsSchema,
      run: () => this.#inspectAll(),
    });
  }

  async list(): Promise<GroupBody[]> {
    this.#asking ??= this.#askAll().finally(() => this.#asking = undefined);
    const { findings, silent } = await this.#asking;
    // Otherwise, all callers that share a survey would continue in the same
    // turn.
    await this.#guard.waitForBudget();
    const found = new Map<number, string[]>();
    for (const [group, text] of this.#view.unclaimed()) {
      found.set(group, [text]);
    }
    for (const [text, groups] of findings) {
      for (const group of groups) found.getOrInsert(group, []).push(text);
    }
    return await this.#mapGroups(({ group, member, name, selector }) => {
      const status = member?.status();
      const { leader = null, members = [] } = status ?? {};
      const rate = member && accessOf(member)?.writesPerSecond();
      const problems = new Set([
        ...found.get(group) ?? [],
        ...members.filter(({ address }) => silent.includes(address))
          .map(({ id }) => `member ${id} does not respond`),
      ]);
      return {
        group,
        name,
        selector,
        leader,
        members: members.map(({ id }) => id),
        voters: members.filter(({ role }) => role === "voter").map(({ id }) =>
          id
        ),
        bytes: status === undefined ? null : sizeOf(status),
        writesPerSecond: rate === undefined ? null : Number(rate.toFixed(1)),
        problems: mergeMembers([...problems].sort()),
      };
    });
  }

  async #askAll(): Promise<Responses> {
    const { first: group } = this.#view;
    const { id: self, members = [] } = this.#view.find()?.status() ?? {};
    // A witness has no list of groups. The leader of each group reports the
    // witness's problems instead.
    const others = members.filter(({ id, role }) =>
      id !== self && role !== "witness"
    );
    const silent: string[] = [];
    const responses = await Promise.all(
      others.map(({ address, id }) =>
        this.#ask({ group, id, timeoutMs: RESPONSE_MS }, null).catch(
          (error) => {
            if (!hasNoAdminApp(error)) silent.push(address);
            return [];
          },
        )
      ),
    );
    return {
      findings: [await this.#inspectAll(), ...responses].flat(),
      silent,
    };
  }

  async #inspectAll(): Promise<Findings> {
    const first = this.#view.find()?.status();
    const findings = new Map<string, number[]>();
    await this.#mapGroups((listed) => {
      for (const text of inspect(listed, first)) {
        findings.getOrInsert(text, []).push(listed.group);
      }
    });
    return [...findings];
  }

  async #mapGroups<T>(read: (group: ViewedGroup) => T): Promise<T[]> {
    const results: T[] = [];
    for (const group of this.#view.list()) {
      results.push(read(group));
      if (results.length % SLICE_COUNT === 0) await this.#view.pause(0);
    }
    return results;
  }
}

/** Merges "X on member 1" and "X on member 2" into "X on members 1, 2". */
function mergeMembers(texts: readonly string[]): string[] {
  const merged = new Map<string, string[]>();
  for (const text of texts) {
    const [what = "", ...id] = text.split(/(?<= on member) (\d+)$/, 2);
    merged.getOrInsert(what, []).push(...id);
  }
  return [...merged].map(([what, ids]) =>
    `${what}${ids.length > 1 ? "s" : ""} ${ids.join(", ")}`.trimEnd()
  );
}

/** Yields what this host knows to be wrong with a group. */
function* inspect(
  { member, name }: ViewedGroup,
  first: GroupStatus | undefined,
): Generator<string> {
  if (member === undefined) {
    yield `not running on ${first ? `member ${first.id}` : "this host"}`;
    return;
  }
  const status = member.status();
  const { id, leader, members, stopped } = status;
  if (stopped !== null) {
    yield `member ${id} has stopped (${stopped.code})`;
    return;
  }
  if (leader === null) yield `no leader on member ${id}`;
  else if (!isHealthy(member, status)) yield `member ${id} is not ready`;
  // Report host-wide problems only once, with the host's first group.
  const isFirst = member.group === first?.group;
  for (const { code } of isFirst ? member.problems() : ownProblems(member)) {
    yield `${code} on member ${id}`;
  }
  if (leader !== id) return;
  // A named group should have a member on each host of the catalog.
  for (const host of name === undefined ? [] : first?.members ?? []) {
    if (members.some((one) => one.id === host.id)) continue;
    yield `member ${host.id} has not joined`;
  }
  for (const follower of members.filter((one) => one.id !== id)) {
    const fault = describeFollower(member, follower);
    if (fault !== undefined) yield `member ${follower.id} ${fault}`;
  }
}

function describeFollower(
  leader: AnyGroup,
  { id, lagging, lostLog, role, state }: MemberStatus,
): string | undefined {
  if (lostLog) return "has lost its log";
  if (role === "staging") return "has not joined";
  if (accessOf(leader)?.isAlive(id) === false) return "does not respond";
  return lagging || state === "snapshot" ? "is behind" : undefined;
}
