/**
 * The JSON bodies of the admin app. The app validates requests with these
 * schemas and builds its OpenAPI document from them, and the command line
 * validates responses. Responses may have more fields than their schemas.
 *
 * @module
 */
import * as z from "zod";
import { isPeerAddress } from "../codec/kinds/address.ts";
import { IF_VALID } from "../codec/options.ts";

/** A group cannot have more members than this. */
const MAX_MEMBERS = 100;

const id = z.int().min(1);
const withinMemberLimit = z.maxLength(MAX_MEMBERS, IF_VALID);
const ids = z.array(id).check(withinMemberLimit);
const role = z.enum(["voter", "learner", "staging", "witness"]);
const location = z.object({ id, address: z.string() });
/** What the responses say about each member of a group. */
const member = location.extend({
  role,
  /** Last index that the member has stored. Only the leader knows it. */
  match: z.int().nullable(),
  lastContactMs: z.number().nullable(),
});
export type MemberBody = z.infer<typeof member>;

const reachable = z.string().trim().max(255, IF_VALID).refine(
  isPeerAddress,
  "expected HOST:PORT that the other members can reach, so not 0.0.0.0 or [::]; with WebSockets, a ws:// or wss:// URL",
);

/** Response of `GET /status`. */
export const statusSchema = z.object({
  id,
  group: z.int(),
  role: z.string(),
  term: z.int(),
  leader: id.nullable(),
  commit: z.int(),
  applied: z.int(),
  lastIndex: z.int(),
  firstIndex: z.int(),
  logBytes: z.number(),
  /** The size of the state and its quota. Absent if the machine does not count. */
  stateBytes: z.number().optional(),
  maxStateBytes: z.number().optional(),
  /** True if the state is a catalog's list of groups, and otherwise absent. */
  isCatalog: z.boolean().optional(),
  /** True while a move has fenced the group, and otherwise absent. */
  fenced: z.boolean().optional(),
  /** The size and quota of all the host's states, if it has several groups. */
  host: z.object({ stateBytes: z.number(), maxStateBytes: z.number() })
    .optional(),
  /** The progress of an upgrade. Absent if the machine has no versions. */
  versions: z.object({
    own: z.int(),
    stored: z.int(),
    oldest: z.int(),
    problem: z.string().optional(),
    checkedPercent: z.int().optional(),
  }).optional(),
  members: z.array(member.extend({ state: z.string().nullable() })),
});
export type StatusBody = z.infer<typeof statusSchema>;

/** Response of `GET /members`. */
export const membersSchema = z.object({
  version: z.int(),
  members: z.array(
    member.extend({
      clientAddress: z.string().nullable(),
      leader: z.boolean(),
    }),
  ),
});
export type MembersBody = z.infer<typeof membersSchema>;

/** Request of `POST /members`. It has either `admit` or the other fields. */
export const changeSchema = z.strictObject({
  add: z.array(
    z.strictObject({ id, address: reachable, role: role.optional() }),
  ).check(withinMemberLimit).optional(),
  remove: ids.optional(),
  promote: ids.optional(),
  demote: ids.optional(),
  update: z.array(z.strictObject({ id, address: reachable }))
    .check(withinMemberLimit).optional(),
  /** The change fails unless the configuration has this version. */
  expect: z.int().min(0).optional(),
  /** Adds the server at this address, with an id that the group chooses. */
  admit: reachable.optional(),
}).refine(
  ({ admit, expect, ...lists }) =>
    Object.values(lists).some((list = []) => list.length > 0)
      ? admit === undefined
      : admit !== undefined && expect === undefined,
  'expected a change like {"add":[{"id":4,"address":"HOST:PORT"}],"remove":[1]}, or only {"admit":"HOST:PORT"}',
);
export type ChangeBody = z.infer<typeof changeSchema>;

/** Response of `POST /members`. */
export const changedSchema = z.object({
  version: z.int(),
  voters: z.array(id),
  addresses: z.array(location),
  /** After `admit`, the id of the new member. */
  id: id.optional(),
});
export type ChangedBody = z.infer<typeof changedSchema>;

/** Response of `POST /leader`. */
export const leaderSchema = z.object({
  leader: id.nullable(),
  tookMs: z.number(),
});

/** Response of `POST /snapshot`. */
export const snapshotSchema = z.object({
  index: z.int(),
  bytes: z.int(),
});
export type SnapshotBody = z.infer<typeof snapshotSchema>;

/** A half of a purge. See `PurgeOptions.step`. */
export const purgeStepSchema = z.enum(["prepare", "finish"]);
/** See {@linkcode purgeStepSchema}. */
export type PurgeStep = z.infer<typeof purgeStepSchema>;

/** Response of `POST /purge`: the members that have confirmed. */
export const purgedSchema = z.object({ members: z.array(z.int()) });

/** Maximum size of one part of an upload. It matches nginx's default limit. */
export const MAX_PART_BYTES = 1 << 20;

/** Response of `POST /groups/{name}/restore` and `PUT /uploads/{upload}`. */
export const uploadSchema = z.object({
  upload: z.uuid(),
  /** Where the next part must begin. */
  offset: z.int().min(0),
  /** The number of the restored group, once it serves. */
  group: z.int().optional(),
});
export type UploadBody = z.infer<typeof uploadSchema>;

/** Response of `GET /explain`. */
export const explanationSchema = z.object({
  serving: z.boolean(),
  reasons: z.array(z.string()),
  /** Reserved for `balsa`. */
  parts: z.array(z.unknown()).optional(),
});

/** Response of `GET /groups`. */
export const groupsSchema = z.object({
  /** Absent if the host has no catalog. */
  deployment: z.string().optional(),
  groups: z.array(z.object({
    group: z.int(),
    /** The catalog name. Absent if the group is not in a catalog. */
    name: z.string().optional(),
    /** Selects the group in paths and in `--group`, and labels its metrics. */
    selector: z.string(),
    leader: id.nullable(),
    members: z.array(id),
    /** The voters without the witnesses. */
    voters: z.array(id),
    /** The size of the state, or `null` if the group does not run on this host. */
    bytes: z.number().nullable(),
    /**
     * Averaged over about ten seconds. Calls that share a log entry count once.
     */
    writesPerSecond: z.number().nullable(),
    /** What is wrong with the group on any host. */
    problems: z.array(z.string()),
  })),
  /** The creations, restores, moves and deletions under way, and how to end each. */
  pending: z.array(z.string()),
  /** Reserved for `balsa`. */
  parts: z.array(z.unknown()).optional(),
});
export type GroupsBody = z.infer<typeof groupsSchema>;
export type GroupBody = GroupsBody["groups"][number];

/** Response of `GET /calls`: the last two minutes, summed over all members. */
export const callsSchema = z.object({
  /** The names with calls or with a `limitUsed` above 0.5, by descending `ms`. */
  calls: z.array(z.object({
    /** `command`, `query`, `timer`, `statement`, or `sql` for all statements. */
    kind: z.string(),
    name: z.string(),
    calls: z.number(),
    errors: z.number(),
    /** Total time in the handler or in SQLite. */
    ms: z.number(),
    /** Rows that handlers have read, or statements have returned or changed. */
    rows: z.number(),
    /** The largest fraction of a limit that one call has used since the start. */
    limitUsed: z.number(),
    /** The calls and the milliseconds of every 5 s, oldest first. */
    slots: z.array(z.array(z.number())),
  })),
  /** The members that have not reported their calls. */
  missing: z.array(id),
});
export type CallsBody = z.infer<typeof callsSchema>;

/**
 * Response of `GET /restart-plan`. While there is no plan, for example on a
 * member that has not joined yet, the route responds with status 503.
 */
export const restartPlanSchema = z.object({
  /** In restart order, with the leader last. */
  members: z.array(z.object({
    id,
    role,
    leader: z.boolean(),
    /** True if the member has caught up in all of its groups. */
    ready: z.boolean(),
    /**
     * Names a group in which the member is not ready, unless it is the first
     * group.
     */
    unreadyGroup: z.string().optional(),
    /** True if a rolling restart is about to stop the member. */
    isReserved: z.boolean().optional(),
    /** Why the readiness of the member is unknown. It is then not `ready`. */
    problem: z.string().optional(),
    /** Why the member must not stop now, or `null` if it may. */
    reason: z.string().nullable(),
    /** True if waiting does not help, because the cluster needs another voter. */
    permanent: z.boolean(),
    /** A consequence of stopping the member. It does not forbid the stop. */
    note: z.string().optional(),
  })),
});
export type RestartPlanBody = z.infer<typeof restartPlanSchema>;
/** A member, and whether it is safe to stop. */
export type PlannedMember = RestartPlanBody["members"][number];

/** Body of every response with an error status. */
export const errorSchema = z.object({
  // Some errors have further fields, such as the owner of a lock.
  error: z.looseObject({
    code: z.string(),
    message: z.string(),
    /** For a change, whether it may still take effect. */
    outcome: z.enum(["notAppended", "unknown"]).optional(),
    /** The `data` of a `HandlerError`. */
    data: z.unknown().optional(),
  }),
});
export type ErrorBody = z.infer<typeof errorSchema>;
