/**
 * The syntax and meaning of the `Idempotency-Key` header, for every route of
 * the library that accepts it.
 *
 * @module
 */
import * as z from "zod/mini";

/** A key is opaque: Balsa only compares it with other keys. */
export const IDEMPOTENCY_KEY: z.ZodMiniString<string> = z.string().check(
  z.minLength(1, { error: "expected a non-empty string" }),
);

/** The header as an OpenAPI parameter. */
export const KEY_HEADER = {
  name: "Idempotency-Key",
  in: "header",
  description:
    "Any non-empty text, such as a UUID, that identifies this write. A retry with the same key gets the first result until the key expires. Another write with the same key fails with keyReused.",
  schema: { type: "string", minLength: 1 },
} as const;
