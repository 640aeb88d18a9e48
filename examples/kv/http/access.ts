/**
 * Checks the tokens of requests.
 *
 * @module
 */
import { createHash, timingSafeEqual } from "node:crypto";
import { Problem } from "./replies.ts";

/** The tokens that a server accepts. */
export interface AccessTokens {
  /**
   * Returns the tokens for all requests except those of administrators.
   * Default: these requests need no token.
   */
  readonly client?: (() => readonly string[]) | undefined;
  /**
   * Returns the tokens for all requests. Default: `client` is also valid for
   * the requests of administrators.
   */
  readonly admin?: (() => readonly string[]) | undefined;
}

/** Who may send a request. */
export type Role = "client" | "admin";

const BEARER = /^bearer +([\x21-\x7e]+) *$/i;

/** Returns true if requests of a role need a token. */
export function needsToken(
  { admin, client }: AccessTokens,
  need: Role,
): boolean {
  return (need === "admin" ? admin ?? client : client) !== undefined;
}

/**
 * Checks the header `Authorization` of a request.
 *
 * @param need Who may send the request.
 * @throws {Problem} 401 if the request has no valid token, and 403 if it has
 *   the token of a client but needs that of an administrator.
 */
export function checkAccess(
  tokens: AccessTokens,
  authorization: string | undefined,
  need: Role,
): void {
  if (!needsToken(tokens, need)) return;
  const { admin, client } = tokens;
  const sent = BEARER.exec(authorization ?? "")?.[1] ?? "";
  if (includes(admin, sent)) return;
  const isClient = includes(client, sent);
  if (isClient && (need === "client" || admin === undefined)) return;
  if (isClient) {
    throw new Problem(
      403,
      "forbidden",
      "Cannot accept the request: it has the token of a client, expected the administrator's token",
    );
  }
  throw new Problem(
    401,
    "unauthorized",
    `Cannot accept the request: expected the header Authorization with ${
      need === "admin" && admin !== undefined
        ? "the administrator's token"
        : "a token"
    }`,
    { headers: { "www-authenticate": "Bearer" } },
  );
}

/**
 * Returns true if `sent` is one of the tokens. Compares digests, which all have
 * the same length. So the duration does not show how similar the texts are.
 */
function includes(
  tokens: (() => readonly string[]) | undefined,
  sent: string,
): boolean {
  const digest = sha256(sent);
  return (tokens?.() ?? []).filter((token) =>
    timingSafeEqual(sha256(token), digest)
  ).length > 0;
}

function sha256(text: string): Uint8Array {
  return createHash("sha256").update(text).digest();
}
