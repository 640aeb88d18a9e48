/**
 * Describes the exposed calls. Results have no schemas, so only inputs are typed.
 *
 * @module
 */
import { $ZodType, toJSONSchema } from "zod/v4/core";
import { KEY_HEADER } from "../codec/idempotency_key.ts";
import { type Schema, toParser } from "../contracts/state_machine.ts";
import { MAX_SHARED_CALLS } from "./protocol.ts";
import type { Exposed } from "./server.ts";

const STRING = { type: "string" };
/** The forms of `codec/json.ts`, by the type of a Zod schema. */
const TAGGED: Readonly<Record<string, object>> = {
  date: object({ $date: { ...STRING, format: "date-time" } }),
  bigint: object({ $bigint: STRING }),
  map: object({ $map: { type: "array" } }),
  set: object({ $set: { type: "array" } }),
};
const ERROR = json(
  "An error",
  object({
    error: object({
      code: { type: ["string", "number"] },
      message: STRING,
      outcome: { enum: ["notAppended", "unknown"] },
      handler: { enum: ["refused", "failed"] },
      issues: {
        type: "array",
        items: object({ message: STRING, path: { type: "array" } }),
      },
      data: {},
    }, ["code", "message"]),
  }),
);
const EVENTS = { content: { "text/event-stream": {} } };
const WATCH = {
  parameters: [{ name: "after", in: "query", schema: STRING }],
  responses: {
    200: { description: "The feed", ...EVENTS },
    default: ERROR,
  },
};

export function describeRoutes(exposed: ReadonlyMap<string, Exposed>): object {
  const paths: Record<string, object> = {};
  const schemas: Record<string, unknown> = {};
  const live: object[] = [];
  for (const [name, { schema, type }] of exposed) {
    if (type === "watch") {
      paths["/watch"] = { get: WATCH };
      continue;
    }
    const id = name.replace(/\W/g, (it) => `-${it.charCodeAt(0)}-`);
    const $ref = `#/components/schemas/${id}`;
    // The references of a recursive schema start at its own root.
    schemas[id] = schema && JSON.parse(
      JSON.stringify(toJsonSchema(schema)).replaceAll(
        `"$ref":"#`,
        `"$ref":"${$ref}`,
      ),
    );
    const required = schema && isRequired(schema) ? ["input"] : [];
    const input = schema ? { input: { $ref } } : {};
    if (type === "query") {
      const fields = { name: { const: name }, ...input, seen: STRING };
      live.push(object(fields, ["name", ...required]));
    }
    const post = {
      operationId: name,
      parameters: type === "command" ? [KEY_HEADER] : [],
      requestBody: {
        required: true,
        ...json(
          "The call",
          object(input, required),
        ),
      },
      responses: {
        200: json("The result", object({ value: {} }, [])),
        default: ERROR,
      },
    };
    const folder = type === "command" ? "commands" : "queries";
    paths[`/${folder}/${encodeURIComponent(name)}`] = { post };
  }
  if (live.length > 0) paths["/live"] = { post: describeLive(live) };
  const info = { title: "Remote calls", version: "1" };
  return { openapi: "3.1.0", info, paths, components: { schemas } };
}

function describeLive(oneOf: readonly object[]): object {
  const calls = { type: "array", items: { oneOf }, maxItems: MAX_SHARED_CALLS };
  return {
    requestBody: { required: true, ...json("The queries", object({ calls })) },
    responses: {
      200: { description: "Their results", ...EVENTS },
      default: ERROR,
    },
  };
}

/** JSON Schema cannot say whether a schema accepts `undefined`. */
function isRequired(schema: object): boolean {
  try {
    toParser(schema as Schema<unknown>)(undefined);
    return false;
  } catch {
    return true;
  }
}

/** Supports Zod, and the libraries that implement Standard JSON Schema. */
function toJsonSchema(schema: object): object {
  try {
    return schema instanceof $ZodType
      ? toJSONSchema(schema, {
        io: "input",
        unrepresentable: "any",
        override: ({ jsonSchema, zodSchema }) =>
          Object.assign(jsonSchema, TAGGED[zodSchema._zod.def.type]),
      })
      : Object(schema)["~standard"].jsonSchema.input({
        target: "draft-2020-12",
      });
  } catch {
    return { description: "This schema cannot be converted to JSON Schema" };
  }
}

function object(
  properties: object,
  required = Object.keys(properties),
): object {
  return { type: "object", properties, required };
}

function json(description: string, schema: object): object {
  return { description, content: { "application/json": { schema } } };
}
