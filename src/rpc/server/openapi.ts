/**
 * Describes the exposed calls. Results have no schemas, so only inputs are typed.
 *
 * @module
 */
import { $ZodType, toJSONSchema } from "zod/v4/core";
import { KEY_HEADER } from "../../codec/idempotency_key.ts";
import { type Schema, toParser } from "../../contracts/state_machine.ts";
import { MAX_SHARED_CALLS, ROUTE } from "../protocol.ts";
import type { Exposed } from "./call_authorizer.ts";

const STRING = { type: "string" };
/** The JSON Schemas of the tagged values of `codec/json.ts`, by Zod type. */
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
const WAIT = { timeoutMs: { type: "number" } };
const OPTIONS = {
  command: WAIT,
  query: { ...WAIT, consistency: { enum: ["linearizable", "lease", "stale"] } },
};
const EVENTS = { content: { "text/event-stream": {} } };
const WATCH = {
  operationId: "watch",
  parameters: [{ name: "after", in: "query", schema: STRING }],
  responses: {
    200: { description: "The feed", ...EVENTS },
    default: ERROR,
  },
};

export function describeRoutes(exposed: ReadonlyMap<string, Exposed>): object {
  const schemas: Record<string, unknown> = {};
  const bodies: object[] = [];
  const queries: object[] = [];
  for (const [name, { schema, type }] of exposed) {
    if (type === "watch") continue;
    const id = name.replace(
      /\W/g,
      (character) => `-${character.charCodeAt(0)}-`,
    );
    const $ref = `#/components/schemas/${id}`;
    // A recursive schema refers to its own root, so rebase its references.
    schemas[id] = schema && JSON.parse(
      JSON.stringify(toJsonSchema(schema)).replaceAll(
        `"$ref":"#`,
        `"$ref":"${$ref}`,
      ),
    );
    const required = schema && isRequired(schema)
      ? ["name", "input"]
      : ["name"];
    const call = { name: { const: name }, ...schema && { input: { $ref } } };
    bodies.push({
      title: name,
      description: `A ${type}`,
      ...object({ ...call, ...OPTIONS[type] }, required),
    });
    if (type === "query") {
      queries.push(object({ ...call, seen: STRING }, required));
    }
  }
  if (queries.length > 0) bodies.push(describeLive(queries));
  const route = {
    ...bodies.length > 0 && { post: describeCalls(bodies) },
    ...exposed.has("$watch") && { get: WATCH },
  };
  const info = { title: "Remote calls", version: "1" };
  return {
    openapi: "3.1.0",
    info,
    paths: { [ROUTE]: route },
    components: { schemas },
  };
}

function describeCalls(oneOf: readonly object[]): object {
  return {
    operationId: "call",
    parameters: [KEY_HEADER],
    requestBody: { required: true, ...json("The call", { oneOf }) },
    responses: {
      // With a second content type, generated clients could not read `value`.
      200: json(
        "The result. Live queries get server-sent events instead",
        object({ value: {} }, []),
      ),
      default: ERROR,
    },
  };
}

function describeLive(oneOf: readonly object[]): object {
  const calls = { type: "array", items: { oneOf }, maxItems: MAX_SHARED_CALLS };
  return {
    title: "Live queries",
    ...object({ type: { const: "live" }, calls }),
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

interface StandardJsonSchema {
  readonly "~standard": {
    readonly jsonSchema: { input(options: { target: string }): object };
  };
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
      : (schema as StandardJsonSchema)["~standard"].jsonSchema.input({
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
