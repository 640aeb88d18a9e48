/**
 * The parts of the admin app from which `@balsa/kv` builds its own routes. They
 * are not part of the public API, and any release may change them.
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
