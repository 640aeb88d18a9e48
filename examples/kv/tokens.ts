/** Bearer tokens, compared in the same way as by the admin app. */
import type { MiddlewareHandler } from "hono";
import { timingSafeEqual } from "hono/utils/buffer";
import { Refusal } from "./errors.ts";

/** Some readers of an environment file keep the quotes around a value. */
export function unquote(token: string): string {
  return token.replace(/^(["'])(.*)\1$/, "$2");
}

/** Refuses a request that has none of the tokens. */
export function requireToken(tokens: readonly string[]): MiddlewareHandler {
  return async ({ req }, next) => {
    const sent = /^bearer +(\S.*)$/i.exec(req.header("authorization") ?? "")
      ?.[1];
    const matches = await Promise.all(
      tokens.map((token) => timingSafeEqual(token, unquote(sent ?? ""))),
    );
    if (matches.includes(true)) return next();
    const reason = sent === undefined
      ? "Expected an Authorization header with a bearer token"
      : "The token is wrong";
    throw new Refusal(401, "unauthorized", reason);
  };
}
