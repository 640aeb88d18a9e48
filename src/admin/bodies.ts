/**
 * Reads request bodies for the routes of the admin app and of an application.
 *
 * @module
 */
import { type Admit, BodyReader, parseJson } from "../host/body_reader.ts";
import { LocalGroup } from "../host/local_group.ts";
import { joinBytes } from "../util/bytes.ts";
import { systemClock } from "../util/clock.ts";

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
    const context = LocalGroup.memberOf(find() ?? {})?.context;
    return await (context ? context.engine.budget.run(work) : work());
  };
}

/**
 * Reads request bodies for your own routes, so that no request blocks a member
 * in the same thread long enough to cause an election. Raft's messages go first,
 * tiny chunks are throttled, and JSON is measured before it is parsed.
 *
 * Its methods reject with a `RaftError`: `tooLarge` beyond a limit,
 * `invalidCommand` for malformed JSON or UTF-8, `timeout` if the body is cut
 * short, and `overloaded` for the oldest of too many incomplete bodies. Limiting
 * the duration of a request is up to your HTTP server.
 *
 * @param member Any member of the host.
 * @param maxBytes The largest body.
 */
export function limitBodies(member: object, maxBytes: number): LimitedBodies {
  const admit = admitBy(() => member);
  const reader = new BodyReader(systemClock(), admit, 32 * maxBytes);
  const limits = { maxBytes, timeoutMs: Infinity };
  return {
    async bytes(request) {
      const chunks: Uint8Array[] = [];
      await reader.read(request, limits, (chunk) => chunks.push(chunk));
      return joinBytes(chunks);
    },
    async json(request, parse) {
      const text = await reader.text(request, limits);
      return await admit(() => parseJson(text, parse));
    },
  };
}
