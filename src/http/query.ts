/**
 * Reads the query of an untrusted request.
 *
 * @module
 */
import { RaftError } from "../contracts/errors.ts";

/**
 * Ignoring a misspelt parameter would give a wrong result.
 *
 * @throws {RaftError} `invalidCommand` for an unknown or repeated parameter.
 */
export function readQuery(
  { url }: Request,
  names: readonly string[],
): URLSearchParams {
  const query = url.includes("?")
    ? new URL(url).searchParams
    : new URLSearchParams();
  for (const name of query.keys()) {
    if (names.includes(name) && query.getAll(name).length === 1) continue;
    const problem = names.includes(name) ? "repeated" : "unknown";
    throw new RaftError(
      "invalidCommand",
      `Cannot read the request: the query parameter "${name}" is ${problem}`,
    );
  }
  return query;
}
