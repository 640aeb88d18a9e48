/**
 * Checks the tokens of requests.
 *
 * @module
 */
import { describeRefusal } from "../codec/kinds/slips.ts";
import { isToken, TOKENS, unquoteToken } from "../codec/kinds/token.ts";
import { HttpError } from "./http_error.ts";

/** The tokens that a server accepts. */
export interface AccessTokens {
  /**
   * Returns the tokens accepted for non-admin requests. Default: these requests
   * need no token.
   */
  readonly client?: (() => readonly string[]) | undefined;
  /**
   * Returns the tokens accepted for every request. Default: `client` tokens
   * also grant admin access.
   */
  readonly admin?: (() => readonly string[]) | undefined;
}

/** Who may send a request. */
type AccessRole = "client" | "admin";

/** Leaves room for the longest token. Longer headers are refused unread. */
const MAX_AUTHORIZATION_LENGTH = 1_024;
const BEARER = /^bearer +([\x21-\x7e]+) *$/i;

export function needsToken(
  { admin, client }: AccessTokens,
  need: AccessRole,
): boolean {
  return (need === "admin" ? admin ?? client : client) !== undefined;
}

/** Returns true if {@linkcode checkAccess} accepts the header. */
export function hasAccess(
  tokens: AccessTokens,
  authorization: string | undefined,
  need: AccessRole,
): boolean {
  if (!needsToken(tokens, need)) return true;
  if (!authorization || authorization.length > MAX_AUTHORIZATION_LENGTH) {
    return false;
  }
  const { admin, client } = tokens;
  const sent = unquoteToken(BEARER.exec(authorization)?.[1] ?? "");
  return includes(admin, sent) ||
    (need === "client" || admin === undefined) && includes(client, sent);
}

/**
 * Checks a request's `Authorization` header.
 *
 * @param need Who may send the request.
 * @throws {HttpError} 401 if the request has no valid token, and 403 if it has
 *   the token of a client but needs that of an administrator.
 */
export function checkAccess(
  tokens: AccessTokens,
  authorization: string | undefined,
  need: AccessRole,
): void {
  if (hasAccess(tokens, authorization, need)) return;
  const { admin, client } = tokens;
  if (client !== undefined && hasAccess(tokens, authorization, "client")) {
    throw new HttpError(
      403,
      "forbidden",
      "Cannot accept the request: it needs the administrator's token, but has a client's token",
    );
  }
  const needed = need === "admin" && admin !== undefined
    ? "the administrator's token"
    : "a token";
  const reason = /^bearer +\S/i.test(authorization ?? "")
    ? `its token is wrong${describeIgnored(tokens)}`
    : `it needs an Authorization header with ${needed}`;
  throw new HttpError(
    401,
    "unauthorized",
    `Cannot accept the request: ${reason}`,
    { headers: { "www-authenticate": "Bearer" } },
  );
}

/** Names the flaw of a token that an option's function has returned, if any. */
function describeIgnored({ admin, client }: AccessTokens): string {
  const ignored = [...admin?.() ?? [], ...client?.() ?? []]
    .find((token) => token && !isToken(token));
  if (ignored === undefined) return "";
  return `, and the server has a token that ${
    describeRefusal(TOKENS, ignored)
  }`;
}

/**
 * Compares `sent` with the tokens in constant time: the duration depends on its
 * length, but not on how much of it matches.
 */
function includes(
  tokens: (() => readonly string[]) | undefined,
  sent: string,
): boolean {
  // A missing environment variable can put `undefined` or "" into the list.
  return (tokens?.() ?? []).filter(isToken).map(unquoteToken).filter(
    (token) => {
      let difference = token.length ^ sent.length;
      for (let at = 0; at < sent.length; at++) {
        difference |= sent.charCodeAt(at) ^ token.charCodeAt(at % token.length);
      }
      return difference === 0;
    },
  ).length > 0;
}
