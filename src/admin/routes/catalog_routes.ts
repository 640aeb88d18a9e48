/**
 * The routes that create, restore and delete the groups of a catalog.
 *
 * @module
 */
import type { OpenAPIHono } from "@hono/zod-openapi";
import * as z from "zod";
import { MOVE_PLAN } from "../../catalog/list/entries.ts";
import { MOVE_STEPS, type Moves, type MoveStep } from "../../catalog/moves.ts";
import type { Catalog } from "../../catalog/types.ts";
import { isRaftError } from "../../contracts/errors.ts";
import type { AnyGroup } from "../../host/raft_group.ts";
import { NAME as HOST_NAME } from "../../host/settings.ts";
import { audit } from "../http/audit.ts";
import type { HostView } from "../cluster/host_view.ts";
import type { Parts } from "./member_routes.ts";
import {
  json,
  keyOption,
  NO_PARAMETERS,
  post,
  returns,
  route,
  writeHeaders,
} from "../http/route.ts";
import { badRequest, HttpError, requireQuorum } from "../http_error.ts";
import { MAX_PART_BYTES, uploadSchema } from "../schemas.ts";
import { Uploads } from "../backups/uploads.ts";
import { isInstance } from "../../util/realm.ts";
import { phraseOf } from "../../util/phrase.ts";

/**
 * Rebuilt with full Zod, because the OpenAPI generator cannot read `zod/mini`.
 */
const NAME = z.string().clone(HOST_NAME.def);

/** A number as the name of a new group. */
const groupNumber = z.int().min(1).max(999_999_999_999_999);

const named = z.object({ name: z.string() });

/**
 * The time limit of a restore, before the time for its upload at
 * `MIN_BYTES_PER_MS` is added.
 */
const RESTORE_MS = 600_000;
const MIN_BYTES_PER_MS = 100;
/** Keeps the time limit of a restore within the range of a timer. */
const MAX_BACKUP_BYTES = 200e9;
/**
 * These error codes usually mean that the member is faulty. During a restore,
 * they mean that the uploaded backup is unusable.
 */
const BAD_BACKUP_CODES = ["corrupt", "unsupportedFormat", "machineFailed"];

const restoreSchema = z.strictObject({
  /** If omitted, the last part must have `last=yes`. */
  bytes: z.int().min(1).max(MAX_BACKUP_BYTES).default(MAX_BACKUP_BYTES),
  from: NAME.optional(),
  replace: z.boolean().optional(),
  timers: z.enum(["keep", "drop"]).optional(),
  force: z.boolean().optional(),
  move: z.unknown().pipe(MOVE_PLAN).optional().describe(
    "Reserved for `balsa groups move`",
  ),
});

export function addCatalogRoutes(
  app: OpenAPIHono,
  { bodies, guard, settings, view }: Parts,
): void {
  const { timeoutMs } = settings;
  const catalog = () => requireCatalog(view);
  const groupName = z.union([NAME, groupNumber]);
  const body = json(
    z.strictObject({ group: groupName, force: z.boolean().optional() }),
    "The group's name",
  );
  const { 200: created, ...errors } = returns(
    named.extend({
      group: z.int(),
      leader: z.int().nullable(),
      members: z.array(z.int()),
    }),
  );
  app.openapi({
    ...post("/groups", { bodies, guard }),
    summary: "Creates a group in the catalog",
    request: { ...NO_PARAMETERS, headers: writeHeaders, body },
    responses: { 201: created, ...errors },
  }, async (c) => {
    const { force, group: given } = c.req.valid("json");
    const name = `${given}`;
    const options = { ...keyOption(c.req.valid("header")), force, timeoutMs };
    const member = await catalog().create(name, options).catch(refuseCreation);
    const { group, leader, members } = member.status();
    const ids = members.map(({ id }) => id);
    return c.json({ group, name, leader, members: ids }, 201);
  });
  app.openapi({
    ...route("delete", "/groups/{name}", guard, "operate"),
    summary:
      "Deletes a group and its data. Use `force=yes` if the group has lost its quorum",
    request: {
      query: z.strictObject({ force: z.enum(["yes", "no"]).optional() }),
      headers: writeHeaders,
      params: z.object({ name: NAME }),
    },
    responses: returns(named.extend({ deleted: z.boolean() })),
  }, async (c) => {
    const { name } = c.req.valid("param");
    const force = c.req.valid("query").force === "yes";
    const options = { ...keyOption(c.req.valid("header")), force, timeoutMs };
    const deleted = await catalog().delete(name, options);
    if (deleted) return c.json({ name, deleted }, 200);
    const message = `Cannot delete group "${name}": no group has this name`;
    throw new HttpError(404, "noSuchGroup", message);
  });
}

export function addRestoreRoutes(app: OpenAPIHono, parts: Parts): void {
  const { bodies, guard, settings, view } = parts;
  const uploads = new Uploads();
  void view.closed.then(() => uploads.close());
  app.openapi({
    ...post("/groups/{name}/restore", parts),
    summary: "Starts restoring a group. Upload the backup next",
    request: {
      ...NO_PARAMETERS,
      headers: writeHeaders,
      params: z.object({ name: NAME }),
      body: json(restoreSchema, "The size of the backup, and the options"),
    },
    responses: returns(uploadSchema),
  }, async (c) => {
    const { name } = c.req.valid("param");
    const { bytes, move, ...given } = c.req.valid("json");
    const catalog = requireCatalog(view);
    const verb = given.replace ? "replace" : "restore";
    const action = `${verb} group ${JSON.stringify(name)}`;
    await requireQuorum(catalog.member, action, settings.timeoutMs);
    const timeoutMs = RESTORE_MS + Math.ceil(bytes / MIN_BYTES_PER_MS);
    const common = { ...keyOption(c.req.valid("header")), timeoutMs };
    const upload = uploads.begin(bytes, (backup, signal) => {
      const options = { ...common, backup, signal };
      const restore = () =>
        (move
          ? requireMoves(view).receive(name, move, options)
          : catalog.create(name, { ...given, ...options }))
          .then(({ group }) => group, refuseBackup);
      return audit(c, view.get(), action, restore);
    });
    return c.json(upload, 200);
  });
  app.openapi({
    ...route("put", "/uploads/{upload}", guard, "operate"),
    summary: "Uploads the next part of a backup and returns the progress",
    request: {
      query: z.strictObject({
        offset: z.string().regex(/^\d{1,15}$/),
        last: z.enum(["yes", "no"]).optional(),
      }),
      params: z.object({ upload: z.string() }),
      body: { content: { "application/octet-stream": { schema: {} } } },
    },
    responses: returns(uploadSchema),
  }, async (c) => {
    const part: Uint8Array[] = [];
    await bodies.read(c.req, MAX_PART_BYTES, (chunk) => part.push(chunk));
    // Check again, because the token may have been revoked during the upload.
    guard.check(c.req, "operate");
    const upload = uploads.get(c.req.valid("param").upload);
    const { last, offset } = c.req.valid("query");
    const isLast = last === "yes";
    return c.json(await upload.append(Number(offset), part, { isLast }), 200);
  });
}

/** How many cancellations a host remembers, so that it logs each one once. */
const MAX_CANCELED = 16;

/** The routes are hidden, because only the mover can run the steps in a safe order. */
export function addMoveRoutes(app: OpenAPIHono, parts: Parts): void {
  const { view } = parts;
  // A mover repeats its cancellation until the group serves again.
  let canceled: string[] = [];
  for (const step of Object.keys(MOVE_STEPS) as MoveStep[]) {
    app.openapi({
      ...post(`/groups/{name}/move/${step}`, parts),
      hide: true,
      request: {
        ...NO_PARAMETERS,
        params: z.object({ name: NAME }),
        body: json(z.object({ input: MOVE_STEPS[step][0] }), "The input"),
      },
      responses: returns(z.unknown()),
    }, async (c) => {
      const { name } = c.req.valid("param");
      const { input } = c.req.valid("json");
      const moves = requireMoves(view);
      const run = () => moves[step](name, input as never).catch(refuseCreation);
      const action = `${step} the move of group ${JSON.stringify(name)}`;
      const key = JSON.stringify([step, name, input]);
      const isAudited = ["begin", "finish", "cancel"].includes(step) &&
        !canceled.includes(key);
      const output = isAudited
        ? await audit<unknown>(c, view.get(), action, run)
        : await run();
      if (isAudited && step === "cancel") {
        canceled = [key, ...canceled].slice(0, MAX_CANCELED);
      }
      return c.json(output as object, 200);
    });
  }
}

function refuseBackup(error: unknown): never {
  const isUnusable = isRaftError(error) && error.outcome !== "unknown" &&
    BAD_BACKUP_CODES.includes(error.code);
  if (isUnusable) throw new HttpError(422, error.code, error.message);
  refuseCreation(error);
}

/** @throws {HttpError} 409 or 503, if the host has no catalog. */
function requireCatalog(view: HostView): Catalog<AnyGroup> {
  if (view.catalog !== undefined) return view.catalog;
  if (view.find() === undefined) throw view.absence();
  const message = "Cannot change the groups: this program has no catalog";
  throw new HttpError(409, "noCatalog", message);
}

function requireMoves(view: HostView): Moves {
  requireCatalog(view);
  return view.moves as Moves;
}

/** Rethrows an error of `Catalog.create` with its HTTP status. */
function refuseCreation(error: unknown): never {
  if (isInstance(error, RangeError) || isInstance(error, TypeError)) {
    throw badRequest(phraseOf(error));
  }
  throw error;
}
