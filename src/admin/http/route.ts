/**
 * The pieces from which every admin route is defined: `route()` or `post()` for
 * its access control, the descriptions of its bodies, and its error responses.
 *
 * @module
 */
import type { Context, MiddlewareHandler, ValidationTargets } from "hono";
import type { HTTPException } from "hono/http-exception";
import type { StatusCode } from "hono/utils/http-status";
import * as z from "zod";
import { IDEMPOTENCY_KEY, KEY_HEADER } from "../../codec/idempotency_key.ts";
import { findJsonLoss } from "../../codec/kinds/json.ts";
import { isRaftError } from "../../contracts/errors.ts";
import { type BodyReader, checkValueCount } from "../../http/body_reader.ts";
import type { Guard, RouteAccess } from "./guard.ts";
import {
  badRequest,
  describeFailure,
  HttpError,
  NOT_CACHED,
} from "../http_error.ts";
import { type ErrorBody, errorSchema } from "../schemas.ts";

/** About twice the size of the largest valid membership change. */
export const MAX_BODY_BYTES = 128 << 10;

/** The longest that `Bun.serve` allows, and more than a purge may take. */
const MAX_IDLE_SECONDS = 255;

/** A JSON body in the definition of a route. */
interface JsonContent<Schema> {
  readonly description: string;
  readonly content: { "application/json": { schema: Schema } };
}

/** Describes a JSON body. */
export function json<Schema extends z.ZodType>(
  schema: Schema,
  description = "Success",
): JsonContent<Schema> {
  return { description, content: { "application/json": { schema } } };
}

/** Describes the responses of a route that returns JSON. */
export function returns<Schema extends z.ZodType>(schema: Schema): {
  200: JsonContent<Schema>;
  default: JsonContent<z.ZodType<ErrorBody>>;
} {
  return { 200: json(schema), default: json(errorSchema, "An error") };
}

/** Describes the response of a route that returns other content. */
export function streams(type: string): { 200: { description: string } } {
  // The return type omits the content, so that handlers may return any `Response`.
  const response = { description: "The content", content: { [type]: {} } };
  const responses = { 200: response, default: json(errorSchema, "An error") };
  return responses;
}

/** The request of a route without parameters. */
export const NO_PARAMETERS: {
  query: z.ZodObject<Record<never, never>, z.core.$strict>;
} = { query: z.strictObject({}) };

/** The headers of a write that is safe to retry. */
export const writeHeaders: z.ZodObject<
  { "idempotency-key": z.ZodOptional<z.ZodString> }
> = z.object({
  // Rebuilt with full Zod, because the OpenAPI generator cannot read `zod/mini`.
  "idempotency-key": z.string().clone(IDEMPOTENCY_KEY.def).optional()
    .describe(KEY_HEADER.description),
});

/** Returns the option for the request's idempotency key, if it has one. */
export function keyOption(
  { "idempotency-key": key }: z.output<typeof writeHeaders>,
): { readonly idempotencyKey?: string } {
  return key === undefined ? {} : { idempotencyKey: key };
}

interface Route<Method, Path> {
  method: Method;
  path: Path;
  middleware: MiddlewareHandler;
  request: typeof NO_PARAMETERS;
  security: Record<string, string[]>[];
  "x-access": RouteAccess;
}

/**
 * Returns a route's method, path and access control. The middleware is per
 * route, because a wildcard one would also run for the parent app's routes.
 */
export function route<const Method extends string, const Path extends string>(
  method: Method,
  path: Path,
  guard: Guard,
  access: RouteAccess,
): Route<Method, Path> {
  return {
    method,
    path,
    security: access === "open" ? [] : [{ token: [] }],
    "x-access": access,
    request: NO_PARAMETERS,
    async middleware(context, next) {
      await guard.enter(context.req, access);
      if (access === "inspect" || access === "operate") allowSlow(context);
      context.header("cache-control", NOT_CACHED);
      await next();
      const { headers } = context.res;
      if (!/json|html|plain/.test(headers.get("content-type") ?? "")) return;
      // A response to HEAD has no body to take the length from.
      const { byteLength } = await context.res.clone().arrayBuffer();
      context.res.headers.set("content-length", `${byteLength}`);
    },
  };
}

/**
 * `Bun.serve` closes the connection if a request without a body gets no response
 * for 10 s. Disabling that timeout would keep the connection forever, because the
 * setting outlasts the request.
 */
function allowSlow({ env, req }: Context): void {
  const server = env?.server ?? env;
  // The timeout must still release the connection of a body that stalls.
  const hasBody = Number(req.header("content-length")) > 0 ||
    req.header("transfer-encoding") !== undefined;
  if (hasBody || typeof server?.timeout !== "function") return;
  server.timeout(req.raw, MAX_IDLE_SECONDS);
}

/**
 * Returns an operator's route that takes JSON. It accepts any content type,
 * because `curl -d` labels JSON as a form. An empty body counts as `{}`.
 */
export function post<const Path extends string>(
  path: Path,
  { bodies, guard }: { readonly bodies: BodyReader; readonly guard: Guard },
  maxBytes: number = MAX_BODY_BYTES,
): Route<"post", Path> {
  const { middleware, ...rest } = route("post", path, guard, "operate");
  const readAsJson = async ({ req }: Context) => {
    const headers = { ...req.header(), "content-type": "application/json" };
    const body = await readText(bodies, req, maxBytes) || "{}";
    // The client may have held back the body until its token was revoked.
    guard.check(req, "operate");
    await bodies.admit(() => checkJson(body));
    req.raw = new Request(req.url, { method: "POST", headers, body });
    req.bodyCache = {};
  };
  return {
    ...rest,
    middleware: (c, next) => middleware(c, () => readAsJson(c).then(next)),
  };
}

function checkJson(body: string): void {
  checkValueCount(body);
  const change = findJsonLoss(body);
  if (change === undefined) return;
  throw badRequest(`Cannot read the request: ${change}`);
}

/** Fails with 413 if the body is too large, and with 400 if it is not UTF-8. */
export function readText(
  bodies: BodyReader,
  request: Context["req"],
  maxBytes: number,
): Promise<string> {
  return bodies.text(request, maxBytes).catch((error) => {
    if (!isRaftError(error, "invalidCommand")) throw error;
    throw badRequest(error.message);
  });
}

/** What an error message calls the parts of a request and their items. */
const PARTS = {
  json: ["body", "field"],
  form: ["body", "field"],
  query: ["query", "parameter"],
  param: ["path", "parameter"],
  header: ["headers", "header"],
  cookie: ["cookies", "cookie"],
} as const;

/** @throws {HttpError} 400, if the validation of a request has failed. */
export function refuseInvalid(
  result:
    & { readonly target: keyof ValidationTargets }
    & ({ success: true } | { success: false; error: z.ZodError }),
  context: Context,
): undefined {
  if (result.success) return;
  const { error: { issues }, target } = result;
  const [what, part] = PARTS[target];
  const refuse = (why: string) => badRequest(`Cannot read the ${what}: ${why}`);
  // A misspelled field causes two issues: an unknown field and a missing field.
  const unknown = issues.find((issue) => issue.code === "unrecognized_keys");
  if (unknown) throw refuse(`unknown ${part} "${unknown.keys[0]}"`);
  for (const [name, values] of Object.entries(context.req.queries())) {
    if (target !== "query" || values?.length === 1) continue;
    throw refuse(`the parameter "${name}" is repeated`);
  }
  const [issue] = issues;
  const where = issue?.path.length ? `${issue.path.join(".")}: ` : "";
  const code = target === "json" ? malformedCode(context) : "badRequest";
  const message = `Cannot read the ${what}: ${where}${issue?.message}`;
  throw new HttpError(400, code, message);
}

/** Creates the response for a failed request. */
export function respondToError(error: Error, context: Context): Response {
  // The validator throws this if a body is not JSON.
  const failure = isHttpException(error)
    ? new HttpError(error.status, malformedCode(context), error.message)
    : error;
  const { body, headers, status } = describeFailure(
    failure,
    context.req.method,
  );
  const bytes = new TextEncoder().encode(JSON.stringify(body));
  // This keeps the headers that the handler had set before it failed.
  return context.newResponse(bytes, status as StatusCode, {
    "content-type": "application/json",
    "content-length": `${bytes.length}`,
    "cache-control": NOT_CACHED,
    ...headers,
  });
}

/** `instanceof` would fail if the validator uses another copy of Hono. */
function isHttpException(error: Error): error is HTTPException {
  return "getResponse" in error;
}

function malformedCode({ req: { path } }: Context): string {
  return path.endsWith("/members") ? "badChange" : "badRequest";
}
