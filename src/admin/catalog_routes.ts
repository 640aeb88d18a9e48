/**
 * The routes that create and delete the groups of a catalog.
 *
 * @module
 */
import type { OpenAPIHono } from "@hono/zod-openapi";
import * as z from "zod";
import type { Catalog } from "../catalog/types.ts";
import { isRaftError } from "../contracts/errors.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { NAME as HOST_NAME } from "../host/settings.ts";
import type { HostView } from "./host_view.ts";
import type { Parts } from "./member_routes.ts";
import { json, NO_PARAMETERS, returns, route } from "./middleware.ts";
import { Problem } from "./problem.ts";

/** The OpenAPI generator cannot describe a schema of `zod/mini`. */
const NAME = z.string().clone(HOST_NAME.def);

const named = z.object({ name: z.string() });

export function addCatalogRoutes(app: OpenAPIHono, parts: Parts): void {
  const { guard, settings: { timeoutMs }, view } = parts;
  const body = z.strictObject({ group: z.union([NAME, z.int().min(1)]) });
  const { 200: created, ...errors } = returns(named.extend({ group: z.int() }));
  app.openapi({
    ...route("post", "/groups", guard, "operate"),
    summary: "Creates a group in the catalog",
    request: { ...NO_PARAMETERS, body: json(body, "The name of the group") },
    responses: { 201: created, ...errors },
  }, async (c) => {
    const name = `${c.req.valid("json").group}`;
    const member = await catalogOf(view).create(name, { timeoutMs })
      .catch((error) => {
        if (error instanceof RangeError) {
          throw new Problem(400, "badRequest", error.message);
        }
        if (!isRaftError(error, "conflict")) throw error;
        const code = error.outcome === "unknown"
          ? "groupDeleted"
          : "groupExists";
        throw new Problem(409, code, error.message);
      });
    const { group = member.group } = view.list().find(({ raftGroup }) =>
      raftGroup === member.group
    ) ?? {};
    return c.json({ group, name }, 201);
  });
  app.openapi({
    ...route("delete", "/groups/{name}", guard, "operate"),
    summary:
      "Deletes a group and its data. Use `force=yes` if the group has lost its quorum",
    request: {
      query: z.strictObject({ force: z.enum(["yes", "no"]).optional() }),
      params: z.object({ name: NAME }),
    },
    responses: returns(named.extend({ deleted: z.boolean() })),
  }, async (c) => {
    const { name } = c.req.valid("param");
    const force = c.req.valid("query").force === "yes";
    const deleted = await catalogOf(view).delete(name, { force, timeoutMs });
    if (deleted) return c.json({ name, deleted }, 200);
    const message = `Cannot delete group "${name}": no group has this name`;
    throw new Problem(404, "noSuchGroup", message);
  });
}

/** @throws {Problem} 409 or 503, if the host has no catalog. */
function catalogOf(view: HostView): Catalog<AnyGroup> {
  if (view.catalog !== undefined) return view.catalog;
  if (view.find() === undefined) throw view.absence();
  const message = "Cannot change the groups: this program has no catalog";
  throw new Problem(409, "noCatalog", message);
}
