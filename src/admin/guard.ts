/**
 * Decides who may use which route of the admin app.
 *
 * @module
 */
import type { HonoRequest } from "hono";
import { type AccessTokens, checkAccess, needsToken } from "./access.ts";
import { refuseForeignPage, refuseUnknownHost } from "./foreign_pages.ts";
import type { AdminSettings, Tokens } from "./options.ts";
import { Problem } from "./problem.ts";

/**
 * What a route reveals or does:
 *
 * - `open`: nothing that needs protection.
 * - `read`: numbers for monitoring.
 * - `watch`: the dashboard, which costs the whole cluster some work.
 * - `inspect`: details for operators, such as the paths of files.
 * - `operate`: it changes the cluster, or hands out its data.
 */
export type Access = "open" | "read" | "watch" | "inspect" | "operate";

/**
 * Returns why a request may be remote, or `undefined` if it is certainly local.
 */
export type RemoteCheck = (request: HonoRequest) => string | undefined;

/** Checks requests against the tokens and the host names of an app. */
export class Guard {
  readonly #tokens: AccessTokens;
  readonly #names: ReadonlySet<string>;
  /** Set only if `operate` access depends on the request being local. */
  readonly #findRemote: RemoteCheck | undefined;

  constructor(settings: AdminSettings, findRemote: RemoteCheck) {
    const { hostNames = [], readToken, token } = settings;
    const hasToken = (token ?? readToken) !== undefined;
    const { anonymous = hasToken ? "none" : "read" } = settings;
    this.#tokens = {
      admin: token === undefined ? undefined : toProvider(token),
      client: anonymous === "none"
        ? toProvider(readToken ?? (() => []))
        : undefined,
    };
    this.#names = new Set(hostNames.map((name) => name.toLowerCase()));
    const isDecided = token !== undefined || anonymous === "all";
    this.#findRemote = isDecided ? undefined : findRemote;
  }

  /** @throws {Problem} 401 or 403. */
  check(request: HonoRequest, access: Access): void {
    if (access === "open") return;
    const header = (name: string) => request.header(name);
    const role = access === "read" || access === "watch" ? "client" : "admin";
    if (access !== "read") {
      // Check reads too: a cross-origin page cannot see a backup, but
      // requesting one would still cost memory and disk reads.
      const names = needsToken(this.#tokens, role) ? null : this.#names;
      refuseForeignPage(header, names);
      if (names !== null && request.method !== "POST") {
        refuseUnknownHost(header, names);
      }
    }
    checkAccess(this.#tokens, header("authorization"), role);
    const why = access === "operate" ? this.#findRemote?.(request) : undefined;
    if (why === undefined) return;
    throw new Problem(
      403,
      "forbidden",
      `Cannot accept the request: the admin app has no token, and ${why}. Set its option \`token\``,
    );
  }

  allows(request: HonoRequest, access: Access): boolean {
    try {
      this.check(request, access);
      return true;
    } catch {
      return false;
    }
  }
}

function toProvider(tokens: Tokens): () => readonly string[] {
  return typeof tokens === "string" ? () => [tokens] : tokens;
}
