/**
 * The routes that exist for each group.
 *
 * @module
 */
import { OpenAPIHono } from "@hono/zod-openapi";
import type { Context } from "hono";
import * as z from "zod";
import { formatProblem } from "../../contracts/problem_list.ts";
import type { GroupStatus } from "../../contracts/status.ts";
import type { BackupOptions } from "../../host/options.ts";
import { BACKUP_HEADERS, Backups } from "../backups/backups.ts";
import { backUpGroups } from "../backups/back_up_groups.ts";
import type { GroupSurvey } from "../cluster/group_survey.ts";
import type { Guard } from "../http/guard.ts";
import {
  type HostView,
  isWitness,
  releaseProblem,
} from "../cluster/host_view.ts";
import {
  json,
  NO_PARAMETERS,
  post,
  refuseInvalid,
  returns,
  route,
  streams,
} from "../http/route.ts";
import { describeMember, type Operations } from "../cluster/operations.ts";
import type { Purges } from "../cluster/purges.ts";
import type { AdminSettings } from "../options.ts";
import type { BodyReader } from "../../http/body_reader.ts";
import {
  accessOf,
  explainWithFields,
  isHealthy,
  type WordedExplanation,
} from "../../host/access.ts";
import { isJoining } from "../../host/health/status.ts";
import {
  describeFailure,
  HttpError,
  listParts,
  requireQuorum,
} from "../http_error.ts";
import {
  changedSchema,
  changeSchema,
  explanationSchema,
  leaderSchema,
  membersSchema,
  purgedSchema,
  purgeStepSchema,
  snapshotSchema,
  type StatusBody,
  statusSchema,
} from "../schemas.ts";
import { nameGroup, NUMBER } from "../../util/group_selector.ts";
import { phrase, type Words } from "../../util/phrase.ts";
import { suggest } from "../../util/suggestions.ts";

/** Maximum number of groups that an explanation names. */
const MAX_EXPLAINED = 10;

const NOT_READY =
  "Cannot serve: the member is not ready. Send a token to see the reason";

/** The dependencies of the route handlers. */
export interface Parts {
  readonly bodies: BodyReader;
  readonly view: HostView;
  readonly guard: Guard;
  readonly operations: Operations;
  readonly purges: Purges;
  readonly settings: AdminSettings;
  readonly survey: GroupSurvey;
}

/**
 * Deliberately unusual, to avoid clashing with a parameter in the mount path.
 */
export const GROUP_PARAMETER = "groupSelector";

/**
 * Creates the routes. Without a group in the path, they serve the first group.
 */
export function memberRoutes(parts: Parts): OpenAPIHono {
  const app = new OpenAPIHono({ defaultHook: refuseInvalid });
  addStatusRoutes(app, parts);
  addChangeRoutes(app, parts);
  addPurgeRoute(app, parts);
  addBackupRoutes(app, parts);
  addClientRoute(app, parts);
  return app;
}

export function resolveGroup(context: Context, view: HostView): number {
  const text = context.req.param(GROUP_PARAMETER);
  return text === undefined ? view.first : view.resolve(text);
}

function addStatusRoutes(app: OpenAPIHono, parts: Parts): void {
  const { guard, operations, view } = parts;
  app.openapi({
    ...route("get", "/readyz", guard, "open"),
    summary:
      "Succeeds if this member serves calls, however busy it is, and is not shutting down. `groups=all` checks every group",
    request: {
      query: z.strictObject({ groups: z.enum(["first", "all"]).optional() }),
    },
    responses: returns(z.object({ ready: z.boolean() })),
  }, (c) => {
    const selector = c.req.param(GROUP_PARAMETER);
    // This route needs no token, so it must not reveal which group names exist.
    if (selector !== undefined && typeof view.parse(selector) === "string") {
      guard.check(c.req, "read");
    }
    try {
      const needsAll = c.req.valid("query").groups === "all";
      checkReady(view, resolveGroup(c, view), needsAll);
    } catch (error) {
      // A reason can name groups, addresses and log positions.
      if (guard.allows(c.req, "read")) throw error;
      const { body, headers, status } = describeFailure(error, c.req.method);
      throw new HttpError(status, body.error.code, NOT_READY, { headers });
    }
    return c.json({ ready: true }, 200);
  });
  app.openapi({
    ...route("get", "/status", guard, "read"),
    summary: "Returns the status of this member",
    responses: returns(statusSchema),
  }, (c) => {
    const status = view.get(resolveGroup(c, view)).status();
    return c.json(describeStatus(status, view), 200);
  });
  app.openapi({
    ...route("get", "/explain", guard, "inspect"),
    summary: "Explains why reads and writes are failing",
    responses: returns(explanationSchema),
  }, async (c) => {
    const group = resolveGroup(c, view);
    const { reasons: own, serving } = explain(view, group);
    const all = [...own, ...await explainSurvey(parts, group)];
    const reasons = all.map(String);
    return c.json({ serving, reasons, ...listParts(all) }, 200);
  });
  app.openapi({
    ...route("get", "/members", guard, "inspect"),
    summary: "Lists the members, as the leader sees them",
    responses: returns(membersSchema),
  }, async (c) => {
    return c.json(await operations.listMembers(resolveGroup(c, view)), 200);
  });
}

function addChangeRoutes(app: OpenAPIHono, parts: Parts): void {
  const { operations, view } = parts;
  app.openapi({
    ...post("/members", parts),
    summary: "Changes the membership",
    request: { ...NO_PARAMETERS, body: json(changeSchema, "The change") },
    responses: returns(changedSchema),
  }, async (c) => {
    const change = c.req.valid("json");
    return c.json(
      await operations.changeMembers(resolveGroup(c, view), change),
      200,
    );
  });
  const successor = z.strictObject({ to: z.int().min(1).optional() });
  app.openapi({
    ...post("/leader", parts),
    summary:
      "Transfers leadership. Without `to`, the leader chooses its successor",
    request: {
      ...NO_PARAMETERS,
      body: json(
        successor,
        "The new leader. By default, the leader chooses it",
      ),
    },
    responses: returns(leaderSchema),
  }, async (c) => {
    const startedAt = performance.now();
    const { to } = c.req.valid("json");
    const leader = await operations.transfer(resolveGroup(c, view), to);
    const tookMs = Math.round(performance.now() - startedAt);
    return c.json({ leader, tookMs }, 200);
  });
  app.openapi({
    ...post("/snapshot", parts),
    summary: "Takes a snapshot, by default on this member",
    request: {
      query: z.strictObject({ member: z.string().regex(NUMBER).optional() }),
      body: json(z.strictObject({}), "Nothing"),
    },
    responses: returns(snapshotSchema),
  }, async (c) => {
    const { member } = c.req.valid("query");
    const id = member === undefined ? undefined : Number(member);
    return c.json(await operations.snapshot(resolveGroup(c, view), id), 200);
  });
}

function addPurgeRoute(app: OpenAPIHono, parts: Parts): void {
  app.openapi({
    ...post("/purge", parts),
    summary: "Removes deleted data from the files of all members of one group",
    request: {
      ...NO_PARAMETERS,
      body: json(
        z.strictObject({ step: purgeStepSchema.optional() }),
        "For many groups: `prepare` each, and then `finish` each",
      ),
    },
    responses: returns(purgedSchema),
  }, async (c) => {
    const { step } = c.req.valid("json");
    const group = resolveGroup(c, parts.view);
    const members = await parts.purges.run(group, step);
    return c.json({ members }, 200);
  });
}

function addBackupRoutes(app: OpenAPIHono, parts: Parts): void {
  const { guard, settings: { timeoutMs }, view } = parts;
  const backups = new Backups();
  void view.closed.then(() => backups.close());
  const isAllowed = ({ req }: Context) => guard.allows(req, "operate");
  app.openapi({
    ...route("get", "/backup", guard, "operate"),
    responses: streams("application/octet-stream"),
    summary:
      "Streams a backup, by default of all groups. `consistency=stale` works without a quorum",
    request: {
      query: z.strictObject({
        consistency: z.enum(["linearizable", "stale"]).optional(),
      }),
    },
  }, async (c) => {
    const options = { ...c.req.valid("query"), timeoutMs };
    // Catch up with the catalog first. If a restore has replaced the group, a
    // stale host would back up the old group.
    const isNamed = c.req.param(GROUP_PARAMETER) !== undefined;
    if (view.catalog && isNamed && options.consistency !== "stale") {
      await requireQuorum(view.catalog.member, "back up", timeoutMs);
    }
    const group = resolveGroup(c, view);
    if (c.req.method === "HEAD") {
      // Copy the headers, because a server may add `Content-Length` to them.
      return new Response(null, { headers: { ...BACKUP_HEADERS } });
    }
    const backup = (options?: BackupOptions) =>
      backUpGroups(view, { ...options, timeoutMs });
    const source = group === view.first ? { backup } : view.get(group);
    return await backups.respond(source, options, () => isAllowed(c));
  });
}

function addClientRoute(app: OpenAPIHono, parts: Parts): void {
  const { guard, settings: { timeoutMs }, view } = parts;
  app.openapi({
    ...route("delete", "/clients/{client}", guard, "operate"),
    summary:
      "Closes a client's session, so that its further writes are rejected",
    request: { ...NO_PARAMETERS, params: z.object({ client: z.string() }) },
    responses: returns(z.object({ client: z.string(), cleared: z.boolean() })),
  }, async (c) => {
    const { client } = c.req.valid("param");
    await view.get(resolveGroup(c, view)).clearClient(client, { timeoutMs });
    return c.json({ client, cleared: true }, 200);
  });
}

function describeStatus(status: GroupStatus, view: HostView): StatusBody {
  const { firstIndex, group, id, lastIndex, leader, role, term } = status;
  return {
    id,
    group,
    role,
    term,
    leader,
    commit: status.commitIndex,
    applied: status.appliedIndex,
    lastIndex,
    firstIndex,
    logBytes: status.logBytes,
    stateBytes: status.stateBytes ?? undefined,
    maxStateBytes: status.maxStateBytes ?? undefined,
    isCatalog: view.catalog?.member.group === group || undefined,
    fenced: status.fenced,
    host: view.usage(),
    versions: status.versions ?? undefined,
    members: status.members.map((member) => ({
      ...describeMember(member),
      state: member.state,
    })),
  };
}

/** @throws {HttpError} 503, unless clients should use this member. */
function checkReady(
  view: HostView,
  group: number,
  needsAll: boolean,
): void {
  const refuse = (code: string, why: Words) =>
    new HttpError(503, code, phrase`Cannot serve: ${why}`);
  if (view.host.status().draining || view.find(group)?.status().draining) {
    throw refuse("stopping", "the member is stopping");
  }
  const member = view.find(group);
  if (member === undefined) throw view.absence(group);
  // Reconnect idle links, so that the next check notices a failed leader.
  const local = accessOf(member);
  local?.probeIdleLinks();
  const { appliedIndex, commitIndex, conf, fenced, leader, stopped } = member
    .status();
  if (stopped !== null) {
    throw refuse("notReady", `the member has stopped: ${stopped.code}`);
  }
  if (fenced) {
    throw refuse("groupMoving", "the group is moving to another cluster");
  }
  const percent = member.status().versions?.checkedPercent;
  if (percent !== undefined) {
    throw refuse(
      "notReady",
      `the member is checking its release against the stored data (${percent}% done)`,
    );
  }
  const problem = releaseProblem(member);
  if (problem !== null) {
    throw refuse(
      "notReady",
      phrase`${problem}; run ${suggest("explain")} on this member for details`,
    );
  }
  if (!isHealthy(member)) {
    throw refuse(
      "notReady",
      leader === null
        ? "no leader is known"
        : local?.isLeaderUnreachable()
        ? "the leader is unreachable"
        : isJoining(conf, member.id)
        ? "the member is not a voter yet"
        : appliedIndex < commitIndex
        ? `the member is catching up (applied index ${appliedIndex}, commit index ${commitIndex})`
        : "the member has not confirmed with the leader that it is up to date",
    );
  }
  const [behind] = needsAll ? view.unready() : [];
  if (behind !== undefined) {
    const name = view.nameOf(behind.group);
    const message = `Cannot serve ${nameGroup(name)}: it is not ready`;
    throw new HttpError(503, "notReady", message);
  }
  if (isWitness(member)) throw refuse("witness", "a witness keeps no data");
  const unjoined = group === view.first ? view.unjoined() : undefined;
  if (unjoined !== undefined) {
    const name = view.nameOf(unjoined);
    throw refuse("notReady", `this host has not joined ${nameGroup(name)} yet`);
  }
}

function explain(view: HostView, group: number): WordedExplanation {
  const member = view.find(group);
  if (member === undefined) {
    const absence = view.absence(group);
    if (absence.status === 404) throw absence;
    const causes = view.catalogProblems(group);
    return {
      serving: false,
      reasons: [absence.message, ...causes.map(formatProblem)],
    };
  }
  const { reasons: own, serving } = explainWithFields(member);
  const problems = group === view.first ? view.describeProblems() : [];
  const unique = new Map([...own, ...problems].map((one) => [`${one}`, one]));
  const reasons = [...unique.values()];
  const others = (serving && group === view.first ? view.unready() : [])
    .filter((other) => other.group !== group).map(({ selector }) => selector);
  if (others.length > 0) {
    const command = suggest("explain", [], { group: others[0] });
    reasons.push(
      phrase`this member is not ready in other groups (${
        others.slice(0, MAX_EXPLAINED).join(", ")
      }): ${command} says why`,
    );
  }
  return { serving, reasons };
}

/**
 * Describes the problems that any host reports for a group. If the first group
 * is asked for, the problems of all groups are described.
 */
async function explainSurvey(
  { survey, view }: Parts,
  asked: number,
): Promise<Words[]> {
  const first = view.find();
  // A partitioned host must report that at once, instead of waiting for its
  // peers.
  if (view.list().length === 1 || first?.status().leader === null) return [];
  const here = ` on member ${first?.id}`;
  const lines: Words[] = (await survey.list())
    .filter(({ group }) => asked === view.first || group === asked)
    .flatMap(({ group, problems, selector }) => {
      // For the first group, `explain` has already listed everything except the
      // problems on other hosts.
      const shown = problems.filter((text) =>
        group !== view.first ||
        / on members? /.test(text) && !text.endsWith(here)
      );
      return shown.length === 0
        ? []
        : `${nameGroup(selector)}: ${shown.join("; ")}`;
    });
  if (lines.length === 0) return [];
  const { length } = lines.splice(MAX_EXPLAINED);
  if (length > 0) {
    lines.push(
      phrase`${suggest("groups")} lists ${length} more groups with problems`,
    );
  }
  return [
    ...lines,
    phrase`for the cause of another member's problem, run ${
      suggest("explain", [], { endpoint: "URL" })
    } on that member`,
  ];
}
