/**
 * The JSON bodies of the admin app. The app validates requests with these
 * schemas and builds its OpenAPI document from them, and the command line
 * validates responses. Responses may have more fields than their schemas.
 *
 * @module
 */
import * as z from "zod";
import type { MachineVersions } from "../contracts/state_machine.ts";
import { isWebSocketUrl } from "../util/websocket_url.ts";

/** The role of a member in the configuration of its group. */
export type MemberRole = "voter" | "learner" | "staging" | "witness";

/** What the responses say about each member of a group. */
export interface MemberBody {
  readonly id: number;
  readonly address: string;
  readonly role: MemberRole;
  /** Last index that the member has stored. Only the leader knows it. */
  readonly match: number | null;
  readonly lastContactMs: number | null;
}

/** Response of `GET /status`. */
export interface StatusBody {
  readonly id: number;
  readonly group: number;
  readonly role: string;
  readonly term: number;
  readonly leader: number | null;
  readonly commit: number;
  readonly applied: number;
  readonly lastIndex: number;
  readonly firstIndex: number;
  readonly logBytes: number;
  /** The size of the state and its quota. Absent if the machine does not count. */
  readonly stateBytes?: number | undefined;
  readonly maxStateBytes?: number | undefined;
  /** The progress of an upgrade. Absent if the machine has no versions. */
  readonly versions?: MachineVersions | undefined;
  readonly members: readonly (MemberBody & { readonly state: string | null })[];
}

/** Response of `GET /members`. */
export interface MembersBody {
  readonly version: number;
  readonly members: readonly (MemberBody & {
    readonly clientAddress: string | null;
    readonly leader: boolean;
  })[];
}

interface Location {
  readonly id: number;
  readonly address: string;
}

/** Request of `POST /members`. It has either `admit` or the other fields. */
export interface ChangeBody {
  readonly add?:
    | readonly (Location & { readonly role?: MemberRole | undefined })[]
    | undefined;
  readonly remove?: readonly number[] | undefined;
  readonly promote?: readonly number[] | undefined;
  readonly demote?: readonly number[] | undefined;
  readonly update?: readonly Location[] | undefined;
  /** The change fails unless the configuration has this version. */
  readonly expect?: number | undefined;
  /** Adds the server at this address, with an id that the group chooses. */
  readonly admit?: string | undefined;
}

/** Response of `POST /members`. */
export interface ChangedBody {
  readonly version: number;
  readonly voters: readonly number[];
  readonly addresses: readonly Location[];
  /** After `admit`, the id of the new member. */
  readonly id?: number | undefined;
}

/** Response of `POST /leader`. */
export interface LeaderBody {
  readonly leader: number | null;
  readonly tookMs: number;
}

/** Response of `POST /snapshot`. */
export interface SnapshotBody {
  readonly index: number;
  readonly bytes: number;
}

/** Response of `GET /explain`. */
export interface ExplanationBody {
  readonly serving: boolean;
  readonly reasons: readonly string[];
}

/** Response of `GET /groups`. */
export interface GroupsBody {
  readonly groups: readonly {
    readonly group: number;
    /** The catalog name. Omitted if names are used as group numbers. */
    readonly name?: string | undefined;
    readonly leader: number | null;
    readonly members: readonly number[];
    /** The voters without the witnesses. */
    readonly voters: readonly number[];
  }[];
}

/** A member, and whether it is safe to stop. */
export interface PlannedMember {
  readonly id: number;
  readonly role: MemberRole;
  readonly leader: boolean;
  /** True if the member has caught up in all of its groups. */
  readonly ready: boolean;
  /** Why the readiness of the member is unknown. It is then not `ready`. */
  readonly problem?: string | undefined;
  /** Why the member must not stop now, or `null` if it may. */
  readonly reason: string | null;
  /** True if waiting does not help, because the cluster needs another voter. */
  readonly permanent: boolean;
  /** A consequence of stopping the member. It does not forbid the stop. */
  readonly note?: string | undefined;
}

/**
 * Response of `GET /restart-plan`. While there is no plan, for example on a
 * member that has not joined yet, the route responds with status 503.
 */
export interface RestartPlanBody {
  /** In restart order, with the leader last. */
  readonly members: readonly PlannedMember[];
}

/** Body of every response with an error status. */
export interface ErrorBody {
  readonly error: {
    readonly code: string;
    readonly message: string;
    /** For a change, whether it may still take effect. */
    readonly outcome?: "notAppended" | "unknown" | undefined;
  };
}

/** A group cannot have more members than this. */
const MAX_MEMBERS = 100;
const HOST_PORT = /^(?:\[[\da-f:.]+\]|[\w.-]+):[1-9]\d{0,4}$/i;

const id = z.int().min(1);
const ids = z.array(id).max(MAX_MEMBERS);
const role = z.enum(["voter", "learner", "staging", "witness"]);
const location = z.object({ id, address: z.string() });
const member = location.extend({
  role,
  match: z.int().nullable(),
  lastContactMs: z.number().nullable(),
});
const reachable = z.string().max(255).refine(
  (text) => isWebSocketUrl(HOST_PORT.test(text) ? `ws://${text}` : text),
  "expected HOST:PORT that the other members can reach, so not 0.0.0.0 or [::]; with WebSockets, a ws:// or wss:// URL",
);

export const statusSchema: z.ZodType<StatusBody> = z.object({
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
  stateBytes: z.number().optional(),
  maxStateBytes: z.number().optional(),
  versions: z.object({
    own: z.int(),
    stored: z.int(),
    oldest: z.int(),
    problem: z.string().optional(),
    checkedPercent: z.int().optional(),
  }).optional(),
  members: z.array(member.extend({ state: z.string().nullable() })),
});

export const membersSchema: z.ZodType<MembersBody> = z.object({
  version: z.int(),
  members: z.array(
    member.extend({
      clientAddress: z.string().nullable(),
      leader: z.boolean(),
    }),
  ),
});

export const changeSchema: z.ZodType<ChangeBody, ChangeBody> = z.strictObject({
  add: z.array(
    z.strictObject({ id, address: reachable, role: role.optional() }),
  )
    .max(MAX_MEMBERS).optional(),
  remove: ids.optional(),
  promote: ids.optional(),
  demote: ids.optional(),
  update: z.array(z.strictObject({ id, address: reachable })).max(MAX_MEMBERS)
    .optional(),
  expect: z.int().min(0).optional(),
  admit: reachable.optional(),
}).refine(
  ({ admit, expect, ...lists }) =>
    Object.values(lists).some((list = []) => list.length > 0)
      ? admit === undefined
      : admit !== undefined && expect === undefined,
  'expected a change like {"add":[{"id":4,"address":"HOST:PORT"}],"remove":[1]}, or only {"admit":"HOST:PORT"}',
);

export const changedSchema: z.ZodType<ChangedBody> = z.object({
  version: z.int(),
  voters: z.array(id),
  addresses: z.array(location),
  id: id.optional(),
});

export const leaderSchema: z.ZodType<LeaderBody> = z.object({
  leader: id.nullable(),
  tookMs: z.number(),
});

export const snapshotSchema: z.ZodType<SnapshotBody> = z.object({
  index: z.int(),
  bytes: z.int(),
});

/** Response of `POST /purge`: the members that have confirmed. */
export const purgedSchema: z.ZodType<{ readonly members: readonly number[] }> =
  z.object({ members: z.array(z.int()) });

export const explanationSchema: z.ZodType<ExplanationBody> = z.object({
  serving: z.boolean(),
  reasons: z.array(z.string()),
});

export const groupsSchema: z.ZodType<GroupsBody> = z.object({
  groups: z.array(z.object({
    group: z.int(),
    name: z.string().optional(),
    leader: id.nullable(),
    members: z.array(id),
    voters: z.array(id),
  })),
});

export const restartPlanSchema: z.ZodType<RestartPlanBody> = z.object({
  members: z.array(z.object({
    id,
    role,
    leader: z.boolean(),
    ready: z.boolean(),
    problem: z.string().optional(),
    reason: z.string().nullable(),
    permanent: z.boolean(),
    note: z.string().optional(),
  })),
});

export const errorSchema: z.ZodType<ErrorBody> = z.object({
  // Some errors have further fields, such as the owner of a lock.
  error: z.looseObject({
    code: z.string(),
    message: z.string(),
    outcome: z.enum(["notAppended", "unknown"]).optional(),
  }),
});
