/**
 * Reads request bodies for the routes of the admin app and of an application.
 *
 * @module
 */
import { type Admit, BodyReader, parseJson } from "../../http/body_reader.ts";
import { accessOf } from "../../host/access.ts";
import { systemClock } from "../../util/clock.ts";

/** The result of {@linkcode limitBodies}. */
export interface LimitedBodies {
  /** Resolves with the body of a request. */
  bytes(request: Request): Promise<Uint8Array>;
  /**
   * Parses the body as JSON of up to 10,000 values, and resolves with what
   * `parse`, such as the method of a schema, returns for it. An empty body counts
   * as `{}`.
   */
  json<T>(request: Request, parse: (json: unknown) => T): Promise<T>;
}

/** A member in another thread needs no protection from work in this one. */
export function admitBy(find: () => object | undefined): Admit {
  return async <T>(work: () => T): Promise<Awaited<T>> => {
    const budget = accessOf(find() ?? {})?.host.budget;
    return await (budget ? budget.run(work) : work());
  };
}

/**
 * Reads request bodies for your own routes, so that no request blocks a member
 * in the same thread long enough to cause an election. Raft's messages go first,
 * tiny chunks are throttled, and JSON is measured before it is parsed.
 *
 * Its methods reject with a `RaftError`: `tooLarge` beyond a limit,
 * `invalidCommand` for malformed JSON or UTF-8 or a repeated field, `timeout` if
 * the body is cut short or stalls, and `overloaded` if too many are incomplete.
 * A body gets 10 s, plus 1 s for every 250 bytes. One of more than 16 KiB, or of
 * unknown length, also fails after 10 s of silence. On `Deno.serve`, a body that
 * arrives over HTTP/2 without a `Content-Length` is an `invalidCommand`.
 *
 * @param member Any member of the host.
 * @param maxBytes The largest body.
 */
export function limitBodies(member: object, maxBytes: number): LimitedBodies {
  const admit = admitBy(() => member);
  const reader = new BodyReader(systemClock(), admit, 32 * maxBytes);
  return {
    bytes: (request) => reader.bytes(request, maxBytes),
    async json(request, parse) {
      const text = await reader.text(request, maxBytes);
      return await admit(() => parseJson(text, parse));
    },
  };
}
