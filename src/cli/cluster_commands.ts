/**
 * The commands that send requests: members, groups, and the state of the
 * cluster.
 *
 * @module
 */
import * as z from "zod";
import { messageOf } from "../contracts/errors.ts";
import { formatBytes } from "../util/format_bytes.ts";
import { labelGroup, NUMBER_PREFIX } from "../util/group_selector.ts";
import { parseOrNull } from "../util/parse_json.ts";
import { formatCommand } from "../util/quote_words.ts";
import { sleep } from "../util/timers.ts";
import {
  changedSchema,
  explanationSchema,
  type GroupBody,
  type GroupsBody,
  groupsSchema,
  leaderSchema,
  membersSchema,
  snapshotSchema,
  statusSchema,
} from "../admin/schemas.ts";
import { formatReceived } from "../http/admin_client.ts";
import { type Describe, formatter, type Invocation } from "./command.ts";
import { type CliExitCode, EXIT, ExitError, usage } from "./exit.ts";
import { isId } from "./forms.ts";
import { formatMs, formatTable, progressBar, showProgress } from "./output.ts";
import { jsonPost, ResponseError } from "./servers.ts";

/** Polling interval of `ready --wait`. */
const POLL_MS = 250;
/** Timeout of one readiness request. */
const RESPONSE_MS = 2_000;
/** Number of groups in each line of the summary of `groups`. */
const TOP_GROUPS = 3;

/** `members` */
export const formatMembers: Describe = formatter(
  membersSchema,
  ({ members, version }) => [
    ...formatTable([
      [
        "MEMBER",
        "ROLE",
        "RAFT ADDRESS",
        "HTTP ADDRESS",
        "ENTRIES",
        "LAST CONTACT",
      ],
      ...members.map((member) => [
        `${member.id}`,
        member.leader ? "leader" : member.role,
        member.address,
        member.clientAddress ?? "unknown",
        `${member.match ?? "unknown"}`,
        member.lastContactMs === null
          ? "never"
          : `${formatMs(member.lastContactMs)} ago`,
      ]),
    ]),
    `configuration version ${version}`,
  ],
);

/** `add [ID=]HOST:PORT…` */
export async function addMembers(call: Invocation): Promise<CliExitCode> {
  const { args, flags } = call;
  if (args.every((text) => text.includes("="))) {
    const add = args.map((text) => {
      const [id, address] = text.split("=");
      // JSON omits an undefined role.
      return { id: Number(id), address, role: flags.get("role") };
    });
    return await sendChange(call, { add }, add.map(({ id }) => id));
  }
  if (args.some((text) => text.includes("="))) {
    throw usage(
      `Cannot add ${
        args.join(" ")
      }: either all addresses or none must have an ID`,
    );
  }
  for (const flag of ["role", "expect"].filter((flag) => flags.has(flag))) {
    throw usage(
      `Cannot use --${flag} without an ID: write each address as ID=HOST:PORT`,
    );
  }
  for (const admit of args) {
    const admitted = formatter(
      changedSchema,
      ({ id }) =>
        `admitted ${admit} as member ${id}; the host there joins by itself`,
    );
    const code = await call.send("/members", admitted, jsonPost({ admit }));
    if (code !== EXIT.ok) return code;
  }
  return EXIT.ok;
}

/** `move MEMBER=HOST:PORT…` */
export async function moveMembers(call: Invocation): Promise<CliExitCode> {
  const pairs = call.args.map((text) => text.split("="));
  const ids = await resolveIds(call, pairs.map(([member = ""]) => member));
  const update = pairs.map(([, address], at) => ({ id: ids[at], address }));
  return await sendChange(call, { update }, ids);
}

/**
 * Returns the handler for a command whose arguments are members.
 *
 * @param field The field of the request that lists these members.
 */
export function changeMembers(
  field: "demote" | "promote" | "remove",
): (call: Invocation) => Promise<CliExitCode> {
  return async (call) => {
    const ids = await resolveIds(call, call.args);
    return await sendChange(call, { [field]: ids }, ids);
  };
}

/**
 * Resolves member ids or addresses to ids.
 *
 * @throws {ExitError} Code 1, unless exactly one member has each address.
 */
export async function resolveIds(
  { servers }: Invocation,
  names: readonly string[],
): Promise<number[]> {
  if (names.every(isId)) return names.map(Number);
  const { members } = await servers.read("/members", membersSchema);
  return names.map((name) => {
    if (isId(name)) return Number(name);
    const [found, ...others] = members.filter(({ address }) =>
      address === name
    );
    if (found !== undefined && others.length === 0) return found.id;
    throw new ResponseError(
      404,
      "unknownMember",
      `Cannot find exactly one member at ${name}: the members are ${
        members.map(({ address, id }) => `${id}=${address}`).join(", ")
      }`,
    );
  });
}

/** @param ids The members whose progress the user waits for. */
async function sendChange(
  call: Invocation,
  change: object,
  ids: readonly number[],
): Promise<CliExitCode> {
  const body = { ...change, expect: call.number("expect") };
  const response = await showProgress(
    call.io,
    () => describeCatchUp(call, ids),
    call.servers.call("/members", jsonPost(body)),
  );
  const text = await response.clone().text();
  const { data } = changedSchema.safeParse(parseOrNull(text));
  const code = await call.show(response, changedMembers);
  const reduces = "remove" in change || "demote" in change;
  if (reduces && data?.voters.length === 1) {
    call.io.err(
      `Warning: member ${
        data.voters[0]
      } is the only voter. If it fails, the cluster stops and data may be lost. Add voters with \`${call.program.name} add\``,
    );
  }
  return code;
}

const changedMembers = formatter(
  changedSchema,
  ({ addresses, version, voters }) =>
    formatTable([
      ["members", addresses.map(({ id }) => id).join(", ")],
      ["voters", voters.join(", ")],
      ["version", `${version}`],
    ]),
);

/** Describes how far some members have caught up. */
async function describeCatchUp(
  { servers }: Invocation,
  ids: readonly number[],
): Promise<string> {
  const { members } = await servers.read("/members", membersSchema);
  const last = Math.max(...members.map(({ match }) => match ?? 0));
  const late = members.find(({ id, match }) =>
    ids.includes(id) && (match ?? 0) < last
  );
  if (late === undefined) return "changing the members";
  return late.lastContactMs === null
    ? `member ${late.id} does not respond yet at ${late.address}`
    : `copying the data to member ${late.id} ${
      progressBar(late.match ?? 0, last)
    }`;
}

/** `transfer` */
export async function transferLeadership(
  call: Invocation,
): Promise<CliExitCode> {
  const [to] = await resolveIds(call, call.args);
  return await call.send("/leader", transferred, jsonPost({ to }));
}

const transferred = formatter(
  leaderSchema,
  ({ leader, tookMs }) =>
    `member ${leader} leads now; the transfer took ${formatMs(tookMs)}`,
);

/** `groups` */
export const formatGroups: Describe = formatter(
  groupsSchema,
  ({ groups, parts, pending }, reader) => [
    ...formatTable([
      ["GROUP", "LEADER", "MEMBERS", "SIZE", "WRITES/S", "PROBLEMS"],
      ...groups.map((group) => [
        labelGroup(group.selector),
        `${group.leader ?? (group.members.length > 0 ? "none" : "-")}`,
        group.members.join(", ") || "-",
        group.bytes === null ? "-" : formatBytes(group.bytes),
        `${group.writesPerSecond ?? "-"}`,
        group.problems.join("; ") || "none",
      ]),
    ]),
    ...groups.length > 1 ? ["", ...summarizeGroups(groups)] : [],
    ...pending.length > 0 ? [""] : [],
    ...pending.map((text, at) => formatReceived(reader, text, parts?.[at])),
  ],
);

/**
 * Lists the largest and busiest groups and those with problems, because the
 * table may have thousands of rows.
 */
function summarizeGroups(groups: readonly GroupBody[]): string[] {
  const top = (
    measure: (group: GroupBody) => number,
    format: (value: number) => string,
  ) =>
    groups.filter((group) => measure(group) > 0)
      .sort((a, b) => measure(b) - measure(a)).slice(0, TOP_GROUPS)
      .map((group) =>
        `${labelGroup(group.selector)} (${format(measure(group))})`
      )
      .join(", ") || "none";
  const withProblems = groups.filter(({ problems }) => problems.length > 0)
    .map(({ selector }) => labelGroup(selector));
  const { length: more } = withProblems.splice(TOP_GROUPS);
  if (more > 0) withProblems.push(`and ${more} more`);
  return formatTable([
    ["largest", top(({ bytes }) => bytes ?? 0, formatBytes)],
    ["busiest", top((one) => one.writesPerSecond ?? 0, (rate) => `${rate}/s`)],
    ["with problems", withProblems.join(", ") || "none"],
  ]);
}

/** `groups create` */
export async function createGroup(call: Invocation): Promise<CliExitCode> {
  const [group = ""] = call.args;
  const force = call.flags.has("force");
  const done: Describe = () => `created group ${group}`;
  return await call.send("/groups", done, jsonPost({ group, force }));
}

/** `groups delete` */
export async function deleteGroup(call: Invocation): Promise<CliExitCode> {
  const [group = ""] = call.args;
  const list = await call.servers.read("/groups", groupsSchema);
  refuseLostReturn(group, list);
  if (!call.flags.has("yes")) return showDeletion(call, group, list);
  const query = call.flags.has("force") ? "?force=yes" : "";
  const path = `/groups/${encodeURIComponent(group)}${query}`;
  const done: Describe = () =>
    group.startsWith(NUMBER_PREFIX)
      ? `deleted ${group}, an unfinished restore or an unclaimed copy. No served group has changed`
      : `deleted group ${group} and its data`;
  return await call.send(path, done, { method: "DELETE" });
}

/**
 * Deno drops carriage returns from the end of each argument, so an attempt to
 * delete a mistyped name would delete the correct one.
 */
function refuseLostReturn(name: string, { groups, pending }: GroupsBody): void {
  if (!("Deno" in globalThis)) return;
  // A pending change starts with the name of its group.
  const start = JSON.stringify(`${name}\r`).slice(0, -1);
  const isAmbiguous =
    groups.some(({ selector }) => selector.startsWith(`${name}\r`)) ||
    pending.some((text) => text.startsWith(`Group ${start}`));
  if (!isAmbiguous) return;
  throw new ExitError(
    EXIT.failed,
    `Cannot delete group ${
      JSON.stringify(name)
    }: another group has this name with a carriage return, which Deno drops from an argument. Run balsa on Node or Bun, or send the admin app DELETE /groups/NAME, with %0D for the carriage return`,
  );
}

function showDeletion(
  call: Invocation,
  name: string,
  { deployment = "", groups, parts, pending }: GroupsBody,
): CliExitCode {
  const group = groups.find(({ selector }) => selector === name);
  const changes = pending.filter((text) =>
    text.startsWith(`Group ${JSON.stringify(name)} `) ||
    text.replace(/`$/, "").endsWith(` ${name}`)
  );
  if (group === undefined && changes.length === 0) {
    const message =
      `Cannot delete group "${name}": "${deployment}" has no group with this name`;
    throw new ResponseError(404, "noSuchGroup", message);
  }
  const { bytes = null, writesPerSecond = null } = group ?? {};
  call.print(
    { deployment, group, pending: changes },
    [
      `would delete group ${name} and its data in the cluster "${deployment}"`,
      ...bytes === null ? [] : [
        `  it has ${formatBytes(bytes)}, and gets ${
          writesPerSecond ?? 0
        } writes per second`,
      ],
      ...changes.map((text) =>
        `  ${formatReceived(call.reader, text, parts?.[pending.indexOf(text)])}`
      ),
      `Nothing was changed. To delete it, run ${
        formatCommand(call.name, [name], {
          force: call.flags.has("force"),
          yes: true,
          ...call.reader.flags,
        })
      }`,
    ],
  );
  return EXIT.data;
}

/** `status` */
export const formatStatus: Describe = formatter(
  statusSchema,
  ({ host, isCatalog, maxStateBytes = 0, stateBytes, versions, ...status }) =>
    formatTable([
      ["member", `${status.id}`],
      ["role", status.role],
      ...status.fenced ? [["fenced", "by a move"]] : [],
      ["term", `${status.term}`],
      ["leader", `${status.leader ?? "none"}`],
      ["log", `entries ${status.firstIndex} to ${status.lastIndex}`],
      ["log size", formatBytes(status.logBytes)],
      ["committed", `up to entry ${status.commit}`],
      ["applied", `up to entry ${status.applied}`],
      ...stateBytes === undefined ? [] : [
        [isCatalog ? "catalog size" : "state size", formatBytes(stateBytes)],
        [
          isCatalog ? "catalog quota" : "state quota",
          formatBytes(maxStateBytes),
        ],
      ],
      ...host === undefined ? [] : [
        ["all groups", formatBytes(host.stateBytes)],
        ["host quota", formatBytes(host.maxStateBytes)],
      ],
      ...versions === undefined ? [] : [
        ["code", `version ${versions.own}`],
        ["data", `version ${versions.stored}`],
        ["oldest row", `version ${versions.oldest}`],
      ],
    ]),
);

/** `explain` */
export const formatExplanation: Describe = formatter(
  explanationSchema,
  ({ parts, reasons, serving }, reader) => [
    serving ? "this member can serve" : "this member cannot serve",
    ...reasons.map((text, at) =>
      `- ${formatReceived(reader, text, parts?.[at])}`
    ),
  ],
);

/**
 * `ready`: exits with 0 as soon as a member is ready, or with 1 if no member
 * is ready in time.
 */
export async function untilReady(call: Invocation): Promise<CliExitCode> {
  const { io, servers } = call;
  const deadline = performance.now() + (call.time("wait") ?? 0);
  let reason = "";
  const wait = async () => {
    for (;;) {
      const isLast = performance.now() >= deadline;
      try {
        const path = "/readyz?groups=all";
        const response = await servers.call(path, { timeoutMs: RESPONSE_MS });
        const isDone = response.ok &&
          isReadyResponse(await response.clone().text());
        if (isDone || isLast) return response;
        reason = servers.toError(response, await response.text()).message;
      } catch (error) {
        if (isLast) throw error;
        reason = messageOf(error);
      }
      await sleep(POLL_MS);
    }
  };
  const response = await showProgress(io, () => reason, wait());
  return await call.show(response, () => "ready", isReadyResponse);
}

/** Returns false for the response of another program, such as a proxy. */
function isReadyResponse(text: string): boolean {
  return readySchema.safeParse(parseOrNull(text)).success;
}

const readySchema = z.object({ ready: z.literal(true) });

/** `metrics` */
export async function showMetrics(call: Invocation): Promise<CliExitCode> {
  return await call.show(
    await call.servers.call("/metrics"),
    (text) => text.trimEnd().split("\n"),
    (text) => text.startsWith("# "),
  );
}

const eventsSchema = z.array(
  z.object({ at: z.number(), id: z.number(), text: z.string() }),
);

/** `events`: prints the latest events of all members, the newest last. */
export async function showEvents(call: Invocation): Promise<CliExitCode> {
  const response = await call.servers.call("/dashboard/stream");
  if (!response.ok || response.body === null) return await call.fail(response);
  const decoder = new TextDecoder();
  let text = "";
  for await (const chunk of response.body) {
    text += decoder.decode(chunk, { stream: true });
    const data = /^event: events\ndata: (.*)\n/m.exec(text)?.[1];
    if (data === undefined) continue;
    for (const event of eventsSchema.parse(JSON.parse(data)).reverse()) {
      // The Swedish locale formats times as 2026-12-31 23:59:59.
      const time = new Date(event.at).toLocaleString("sv");
      call.print(event, [`${time}  ${event.text}`]);
    }
    return EXIT.ok;
  }
  throw new ExitError(
    EXIT.failed,
    "Cannot read the events: the member closed the connection",
  );
}

/** `snapshot` */
export async function takeSnapshot(call: Invocation): Promise<CliExitCode> {
  const { io, servers } = call;
  const response = await showProgress(
    io,
    () => "taking a snapshot",
    servers.call("/snapshot", { method: "POST" }),
  );
  return await call.show(response, snapshot);
}

const snapshot = formatter(
  snapshotSchema,
  ({ bytes, index }) =>
    `stored a snapshot of ${formatBytes(bytes)}, up to entry ${index}`,
);

/** `clear-client` */
export async function clearClient(call: Invocation): Promise<CliExitCode> {
  const [client = ""] = call.args;
  const done: Describe = () => `the group refuses further writes of ${client}`;
  const path = `/clients/${encodeURIComponent(client)}`;
  return await call.send(path, done, { method: "DELETE" });
}
