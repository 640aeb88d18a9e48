/**
 * The parts of the admin app from which `@balsa/kv` builds its own routes. They
 * are not part of the public API, and any release may change them.
 *
 * @example
 * ```ts
 * import { refuseOtherMethods, respondToError } from "@balsa/raft/internal/admin";
 * import { assertEquals } from "@std/assert";
 * import { Hono } from "hono";
 *
 * const app = new Hono().onError(respondToError);
 * app.get("/ping", (context) => context.text("pong"));
 * refuseOtherMethods(app);
 * assertEquals((await app.request("/ping", { method: "PUT" })).status, 405);
 * ```
 *
 * @ignore
 * @module
 */
export { describeRoutes, refuseOtherMethods } from "./app.ts";
export { GROUP_PARAMETER } from "./member_routes.ts";
export {
  json,
  refuseInvalid,
  respondToError,
  returns,
  streams,
} from "./middleware.ts";
