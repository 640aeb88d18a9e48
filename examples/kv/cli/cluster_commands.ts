/**
 * The client commands for operators: members, groups, and the state of the
 * cluster.
 *
 * @module
 */
import * as z from "zod";
import { type Call, type Describe, inWords } from "./client_command.ts";
import { EXIT, type ExitCode, ExitError, messageOf } from "../util/exit.ts";
import { parseOrNull } from "../util/json.ts";
import { escapeControls } from "@balsa/raft/internal";
import {
  formatBytes,
  formatMs,
  progressBar,
  showProgress,
  tableOf,
} from "./output.ts";
import { pause } from "../util/pause.ts";
import { runRestartPlan } from "./restart_plan.ts";
import { describeError, jsonPost } from "../http/servers.ts";

/** Time until the next check whether a member is ready. */
const POLL_MS = 250;
/** How long a member may take to say whether it is ready. */
const RESPONSE_MS = 2_000;

const count = z.number().nullable();
const membersSchema = z.object({
  version: z.number(),
  members: z.array(z.object({
    id: z.number(),
    address: z.string(),
    clientAddress: z.string().nullable(),
    role: z.string(),
    match: count,
    lastContactMs: count,
    leader: z.boolean(),
  })),
});

/** `kv members` */
export async function listMembers(call: Call): Promise<ExitCode> {
  return await call.send("/members", memberTable);
}

const memberTable = inWords(
  membersSchema,
  ({ members, version }) =>
    `${
      tableOf([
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
      ])
    }\nversion ${version}`,
);

/**
 * Returns the function of a command that changes the members.
 *
 * @param field The field of the request that lists these members.
 */
export function changeMembers(
  field: "add" | "demote" | "promote" | "remove" | "update",
): (call: Call) => Promise<ExitCode> {
  return async (call) => {
    const members = call.args.map((text) => {
      const [id = "", address] = text.split("=");
      // JSON omits an undefined role.
      return address === undefined
        ? Number(id)
        : { id: Number(id), address, role: call.flags.get("role") };
    });
    const body = { [field]: members, expect: call.number("expect") };
    const response = await showProgress(
      call.io,
      () => describeCatchUp(call),
      call.servers.call("/members", jsonPost(body)),
    );
    const text = await response.clone().text();
    const { data } = changeSchema.safeParse(parseOrNull(text));
    const code = await call.show(response, changedMembers);
    const reduces = field === "remove" || field === "demote";
    if (reduces && data?.voters.length === 1) {
      call.io.err(
        `Warning: member ${
          data.voters[0]
        } is the only voter. If it fails, the cluster stops and data may be lost. Add voters with \`kv add\``,
      );
    }
    return code;
  };
}

const changeSchema = z.object({
  version: z.number(),
  voters: z.array(z.number()),
  addresses: z.array(z.object({ id: z.number() })),
});

const changedMembers = inWords(
  changeSchema,
  ({ addresses, version, voters }) =>
    tableOf([
      ["members", addresses.map(({ id }) => id).join(", ")],
      ["voters", voters.join(", ")],
      ["version", `${version}`],
    ]),
);

/** Describes how far the members in the arguments have caught up. */
async function describeCatchUp({ args, servers }: Call): Promise<string> {
  const response = await servers.call("/members");
  const { members } = membersSchema.parse(await response.json());
  const last = Math.max(...members.map(({ match }) => match ?? 0));
  const ids = args.map((text) => Number.parseInt(text, 10));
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

/** `kv transfer` */
export async function transferLeadership(call: Call): Promise<ExitCode> {
  const [to] = call.args;
  const body = to === undefined ? {} : { to: Number(to) };
  return await call.send("/leader", transferred, jsonPost(body));
}

const transferred = inWords(
  z.object({ leader: z.number(), tookMs: z.number() }),
  ({ leader, tookMs }) =>
    `member ${leader} leads now; the transfer took ${formatMs(tookMs)}`,
);

/** `kv groups` */
export async function listGroups(call: Call): Promise<ExitCode> {
  return await call.send("/groups", groupTable);
}

const groupTable = inWords(
  z.object({
    groups: z.array(z.object({
      group: z.number(),
      leader: count,
      members: z.array(z.number()),
    })),
  }),
  ({ groups }) =>
    tableOf([
      ["GROUP", "LEADER", "MEMBERS"],
      ...groups.map(({ group, leader, members }) => [
        `${group}`,
        `${leader ?? "none"}`,
        members.join(", "),
      ]),
    ]),
);

/** `kv groups create` */
export async function createGroup(call: Call): Promise<ExitCode> {
  const group = Number(call.args[0]);
  const done: Describe = () => `created group ${group}`;
  return await call.send("/groups", done, jsonPost({ group }));
}

/** `kv groups delete` */
export async function deleteGroup(call: Call): Promise<ExitCode> {
  const [group] = call.args;
  const done: Describe = () => `deleted group ${group} and its data`;
  return await call.send(`/groups/${group}`, done, { method: "DELETE" });
}

/** `kv status` */
export async function showStatus(call: Call): Promise<ExitCode> {
  return await call.send("/status", status);
}

const status = inWords(
  z.object({
    id: z.number(),
    role: z.string(),
    term: z.number(),
    leader: count,
    commit: z.number(),
    applied: z.number(),
    firstIndex: z.number(),
    lastIndex: z.number(),
    logBytes: z.number(),
  }),
  (status) =>
    tableOf([
      ["member", `${status.id}`],
      ["role", status.role],
      ["term", `${status.term}`],
      ["leader", `${status.leader ?? "none"}`],
      ["log", `entries ${status.firstIndex} to ${status.lastIndex}`],
      ["log size", formatBytes(status.logBytes)],
      ["committed", `up to entry ${status.commit}`],
      ["applied", `up to entry ${status.applied}`],
    ]),
);

/** `kv explain` */
export async function explain(call: Call): Promise<ExitCode> {
  return await call.send("/explain", explanation);
}

const explanation = inWords(
  z.object({ serving: z.boolean(), reasons: z.array(z.string()) }),
  ({ reasons, serving }) =>
    [
      serving ? "this member can serve" : "this member cannot serve",
      ...reasons.map((reason) => `- ${escapeControls(reason)}`),
    ].join("\n"),
);

/**
 * `kv ready`: exits with 0 as soon as a member is ready, or with 1 if no member
 * is ready in time.
 */
export async function untilReady(call: Call): Promise<ExitCode> {
  const { io, servers } = call;
  const deadline = performance.now() + (call.time("wait") ?? 0);
  let reason = "";
  const wait = async () => {
    for (;;) {
      const isLast = performance.now() >= deadline;
      try {
        const path = "/readyz?groups=all";
        const response = await servers.call(path, {}, RESPONSE_MS);
        const isDone = response.ok && saysReady(await response.clone().text());
        if (isDone || isLast) return response;
        reason = describeError(response.status, await response.text());
      } catch (error) {
        if (isLast) throw error;
        reason = messageOf(error);
      }
      await pause(POLL_MS);
    }
  };
  const response = await showProgress(io, () => reason, wait());
  return await call.show(response, () => "ready", saysReady);
}

/** Returns false for the response of another program, such as a proxy. */
function saysReady(text: string): boolean {
  return readySchema.safeParse(parseOrNull(text)).success;
}

const readySchema = z.object({ ready: z.literal(true) });

/** `kv metrics` */
export async function showMetrics(call: Call): Promise<ExitCode> {
  const response = await call.servers.call("/metrics");
  const isExpected = (text: string) => text.startsWith("# ");
  return await call.show(response, (text) => text.trimEnd(), isExpected);
}

const eventsSchema = z.array(
  z.object({ at: z.number(), id: z.number(), text: z.string() }),
);

/** `kv events`: prints the latest events of all members, the newest last. */
export async function showEvents(call: Call): Promise<ExitCode> {
  const response = await call.servers.call("/dashboard/stream");
  if (!response.ok) return await call.show(response, String);
  const { eventsOf } = await import("../client/watch.ts");
  for await (const { data, type } of eventsOf(response)) {
    if (type !== "events") continue;
    for (const event of eventsSchema.parse(JSON.parse(data)).reverse()) {
      // The Swedish locale formats times as 2026-12-31 23:59:59.
      const time = new Date(event.at).toLocaleString("sv");
      call.io.out(
        call.form === "json"
          ? JSON.stringify(event)
          : `${time}  ${escapeControls(event.text)}`,
      );
    }
    return EXIT.ok;
  }
  throw new ExitError(
    EXIT.failed,
    "Cannot read the events: the member closed the connection",
  );
}

/** `kv snapshot` */
export async function takeSnapshot(call: Call): Promise<ExitCode> {
  const { io, servers } = call;
  const response = await showProgress(
    io,
    () => describeSnapshot(call),
    servers.call("/snapshot", { method: "POST" }),
  );
  return await call.show(response, snapshot);
}

const snapshot = inWords(
  z.object({ index: z.number(), bytes: z.number() }),
  ({ bytes, index }) =>
    `stored a snapshot of ${formatBytes(bytes)}, up to entry ${index}`,
);

/** Says how much of a snapshot the member has stored. */
async function describeSnapshot({ servers }: Call): Promise<string> {
  const response = await servers.call("/dashboard/report");
  const { data } = reportSchema.safeParse(parseOrNull(await response.text()));
  const taking = data?.transfers.find(({ kind }) => kind === "taking");
  const size = taking === undefined ? "" : `: ${formatBytes(taking.bytes)}`;
  return `taking a snapshot${size}`;
}

const reportSchema = z.object({
  transfers: z.array(z.object({ kind: z.string(), bytes: z.number() })),
});

/** `kv clear-client` */
export async function clearClient(call: Call): Promise<ExitCode> {
  const [client = ""] = call.args;
  const done: Describe = () => `the store refuses further writes of ${client}`;
  const path = `/clients/${encodeURIComponent(client)}`;
  return await call.send(path, done, { method: "DELETE" });
}

/** `kv restart-plan` */
export async function planRestart(call: Call): Promise<ExitCode> {
  const { args: [id], form, io, servers } = call;
  return await runRestartPlan(servers, {
    id: id === undefined ? undefined : Number(id),
    waitMs: call.time("wait") ?? Infinity,
    isJson: form === "json",
  }, io);
}
