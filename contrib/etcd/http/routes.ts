/**
 * A Hono app that validates its routes and documents them in OpenAPI.
 *
 * @module
 */
import {
  OpenAPIHono,
  type RouteConfig,
  type RouteHandler,
} from "@hono/zod-openapi";
import type { ValidationTargets } from "hono";
import * as z from "zod";
import { messageOf, Problem, refuseInvalid } from "../internal/server.ts";
import { parseJson } from "../util/json.ts";
import type { KvContext, KvEnv, Step } from "./context.ts";
import { runSteps } from "./middleware.ts";
import { redirectToLeader } from "./operations.ts";
import { parseQuery, requestTarget } from "./target.ts";

interface BodyLimit {
  /** Default: the length of the longest value that clients may write. */
  readonly maxBytes?: number;
  /** Maximum number of fields, objects and lists in JSON. Default: 10,000. */
  readonly maxParts?: number;
}

/** A route of `@hono/zod-openapi` with limits for its body. */
interface Route extends Omit<RouteConfig, "middleware"> {
  /**
   * The regular expression of the path parameter, if it may contain slashes.
   */
  readonly pattern?: string;
  readonly limits?: BodyLimit;
}

/** The routes of one resource. */
export class Routes extends OpenAPIHono<KvEnv> {
  readonly #steps: readonly Step[];

  /**
   * @param steps Run before each handler. Unlike `use()`, they run neither
   *   for a wrong method nor for other routes below the same prefix.
   */
  constructor(...steps: Step[]) {
    super();
    this.#steps = steps;
  }

  /**
   * Adds a route like `openapi()`, but without its validators, which lose
   * non-UTF-8 bytes, refuse the content type of `curl -d`, and read bodies of
   * any size.
   */
  define<const R extends Route & RouteConfig>(
    route: R,
    handler: RouteHandler<R, KvEnv>,
  ): void {
    const { limits, pattern, ...documented }: Route = route;
    const body = route.request?.body;
    this.openAPIRegistry.registerPath({
      security: [{ token: [] }],
      ...documented,
      // In OpenAPI, a body is optional by default.
      ...body &&
        { request: { ...route.request, body: { required: true, ...body } } },
    });
    const parameter = pattern === undefined ? ":$1" : `:$1{${pattern}}`;
    const path = route.path.replace(/\{(\w+)\}/, parameter);
    const steps = [...this.#steps, validateHead(route)];
    if (body !== undefined) steps.push(validateBody(body, limits));
    this.on(route.method, path, runSteps(steps, handler));
  }
}

function validateHead({ request = {} }: Route): Step {
  const { headers, params, query = z.strictObject({}) } = request;
  const names = headers instanceof z.ZodObject
    ? Object.keys(headers.shape)
    : [];
  return (c) => {
    if (params) validate(c, "param", params, c.req.param());
    validate(c, "query", query, parseQuery(requestTarget(c.req.raw, c.env)));
    if (headers instanceof z.ZodObject) {
      const sent: Record<string, string | undefined> = {};
      for (const name of names) sent[name] = c.req.header(name);
      validate(c, "header", headers, sent);
    }
  };
}

function validateBody(
  declared: NonNullable<NonNullable<Route["request"]>["body"]>,
  { maxBytes, maxParts }: BodyLimit = {},
): Step {
  const content = declared.content["application/json"];
  const schema = content && "schema" in content ? content.schema : undefined;
  return async (c) => {
    // Redirect before reading the body, so the client need not upload it twice.
    if (c.req.query("forward") === "no") redirectToLeader(c);
    const body = await c.env.bodies.read(c.req.raw, maxBytes, c.env);
    c.set("body", body);
    if (schema instanceof z.ZodType) {
      const isOmitted = body.length === 0 && declared.required === false;
      validate(c, "json", schema, isOmitted ? {} : parseBody(body, maxParts));
    }
  };
}

function validate(
  c: KvContext,
  target: keyof ValidationTargets,
  schema: z.ZodType,
  input: unknown,
): void {
  const result = schema.safeParse(input);
  if (result.success) c.req.addValidatedData(target, result.data ?? {});
  else refuseInvalid({ success: false, error: result.error, target }, c);
}

function parseBody(body: Uint8Array, maxParts?: number): unknown {
  try {
    return parseJson(body, maxParts);
  } catch (error) {
    const why = `it is not valid JSON: ${messageOf(error)}`;
    throw new Problem(400, "badRequest", `Cannot read the body: ${why}`);
  }
}
