/**
 * Object schemas for data that is parsed with every request.
 *
 * The classic API of zod compiles a parser for each object schema, where the
 * runtime allows it. `zod/mini` does not, and takes twice as long. These schemas
 * combine the same parser with the interface of `zod/mini`.
 *
 * @module
 */
import * as z from "zod/mini";
import { $constructor, $ZodObjectJIT } from "zod/v4/core";

// TypeScript needs this annotation, because `init` is an assertion function.
const MiniObject: $constructor<z.ZodMiniObject> = z.ZodMiniObject;

const CompiledObject = $constructor<z.ZodMiniObject>(
  "CompiledObject",
  (schema, definition) => {
    $ZodObjectJIT.init(schema, definition);
    MiniObject.init(schema, definition);
  },
);

/** Like `z.strictObject`, but faster. */
export const strictObject = ((shape, params) =>
  new CompiledObject(
    z.strictObject(shape, params).def,
  )) as typeof z.strictObject;
