/**
 * Reads a request up to the size of the largest call that its member accepts.
 * This happens before `authorize`, so the limit must not depend on which group
 * the request names.
 *
 * @module
 */
import { MAX_QUERY_BYTES } from "../../codec/value_size.ts";
import { isRaftError, RaftError } from "../../contracts/errors.ts";
import type { BodyReader, BodySource } from "../../http/body_reader.ts";
import { formatBytes } from "../../util/format_bytes.ts";
import { hasCborBody } from "./bodies.ts";
import { MAX_JSON_BYTES } from "../protocol.ts";

/**
 * Room for everything but the input of a single call, or for a whole shared
 * request. The member itself refuses a call that is only a little too large.
 */
const ENVELOPE_BYTES = 64 << 10;

interface CallLimits {
  /** For named groups, the highest value that any of them may have. */
  readonly maxEntryBytes: number;
  readonly isNamed: boolean;
  readonly hasQueries: boolean;
}

/** Returns CBOR as bytes, and anything else as text. Throws like `BodyReader`. */
export type RequestReader = (from: BodySource) => Promise<string | Uint8Array>;

export function createRequestReader(
  reader: BodyReader,
  { hasQueries, isNamed, maxEntryBytes }: CallLimits,
): RequestReader {
  const queryBytes = hasQueries ? MAX_QUERY_BYTES : 0;
  const maxCborBytes = Math.max(maxEntryBytes, queryBytes) + ENVELOPE_BYTES;
  reader.makeRoomFor(maxCborBytes);
  return async (request) => {
    const isCbor = hasCborBody("raw" in request ? request.raw : request);
    try {
      return isCbor
        ? await reader.bytes(request, maxCborBytes)
        : await reader.text(request, MAX_JSON_BYTES);
    } catch (error) {
      if (!isRaftError(error, "tooLarge")) throw error;
      const option = `${isNamed ? "the highest possible " : ""}maxEntryBytes`;
      const why = isCbor
        ? `its input is over the limit of ${
          formatBytes(maxEntryBytes)
        } for a command (${option}), or ${
          formatBytes(MAX_QUERY_BYTES)
        } for a query`
        : `it has more than ${
          formatBytes(MAX_JSON_BYTES)
        } of JSON. Only connect can send as much as maxEntryBytes allows`;
      throw new RaftError("tooLarge", `Cannot read the request: ${why}`);
    }
  };
}
