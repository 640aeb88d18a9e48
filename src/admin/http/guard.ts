/**
 * Decides who may use which route of the admin app.
 *
 * @module
 */
import type { HonoRequest } from "hono";
import { TOKENS } from "../../codec/kinds/token.ts";
import type { Admit } from "../../http/body_reader.ts";
import { noop } from "../../util/tasks.ts";
import { type AccessTokens, checkAccess, needsToken } from "../access.ts";
import { refuseCrossOrigin, refuseUnknownHost } from "./foreign_pages.ts";
import type { AdminSettings, Tokens } from "../options.ts";
import { HttpError } from "../http_error.ts";

/**
 * What a route reveals or does:
 *
 * - `open`: nothing that needs protection.
 * - `read`: numbers for monitoring.
 * - `watch`: the dashboard, which costs the whole cluster some work.
 * - `inspect`: details for operators, such as the paths of files.
 * - `operate`: it changes the cluster, or hands out its data.
 */
export type RouteAccess = "open" | "read" | "watch" | "inspect" | "operate";

/** Load balancers send health checks with any `Host` header. */
const PROBE = /\/(?:livez|readyz)$/;
const NO_TOKEN =
  "Cannot accept the request: the admin app has no token. Set its option `token`, for example to the output of `openssl rand -hex 32`";

/** Checks requests against the tokens and the host names of an app. */
export class Guard {
  readonly #tokens: AccessTokens;
  readonly #names: readonly string[];
  /** True if the options give somebody `operate` access. */
  readonly #hasOperators: boolean;
  /** True if the options give nobody any access. */
  readonly #isClosed: boolean;
  readonly #admit: Admit;
  #lastEntry: Promise<void> = Promise.resolve();

  constructor(settings: AdminSettings, admit: Admit) {
    const { hostNames = [], insecure = false, readToken, token } = settings;
    const { anonymous = insecure ? "read" : "none" } = settings;
    this.#tokens = {
      admin: token === undefined ? undefined : toProvider(token),
      client: anonymous === "none"
        ? toProvider(readToken ?? (() => []))
        : undefined,
    };
    this.#names = hostNames;
    this.#hasOperators = token !== undefined || insecure;
    this.#isClosed = anonymous === "none" && (token ?? readToken) === undefined;
    this.#admit = admit;
  }

  /**
   * Checks a request, and waits until the host's budget has time for its
   * handler (H110). A plain health check does not wait, because a late response
   * can make a supervisor restart the process.
   *
   * @throws {HttpError} 401 or 403.
   */
  async enter(request: HonoRequest, access: RouteAccess): Promise<void> {
    this.check(request, access);
    if (PROBE.test(request.url)) return;
    await this.waitForBudget();
  }

  /**
   * Waits until the host's budget has time left. Requests are admitted one at a
   * time, so that the work of earlier requests is already counted.
   */
  waitForBudget(): Promise<void> {
    return this.#lastEntry = this.#lastEntry.then(() => this.#admit(noop));
  }

  /** @throws {HttpError} 401 or 403. */
  check(request: HonoRequest, access: RouteAccess): void {
    if (access === "open" && PROBE.test(request.path)) return;
    if (this.#isClosed) throw new HttpError(403, "forbidden", NO_TOKEN);
    const header = (name: string) => request.header(name);
    const role = access === "inspect" || access === "operate"
      ? "admin"
      : "client";
    const hasToken = needsToken(this.#tokens, role);
    if (!hasToken) refuseUnknownHost(header, this.#names);
    if (access === "open") return;
    checkAccess(this.#tokens, header("authorization"), role);
    if (role === "admin" && !this.#hasOperators) {
      throw new HttpError(403, "forbidden", NO_TOKEN);
    }
    // A cross-origin page cannot see a backup, but requesting one would still
    // cost memory and disk reads.
    if (access !== "read") refuseCrossOrigin(header, hasToken);
  }

  allows(request: HonoRequest, access: RouteAccess): boolean {
    try {
      this.check(request, access);
      return true;
    } catch {
      return false;
    }
  }
}

/** Keeps invalid tokens, so that a refusal can say what is wrong. */
function toProvider(tokens: Tokens): () => readonly string[] {
  const read = typeof tokens === "string" ? () => tokens : tokens;
  return () =>
    [read()].flat().flatMap((text) => TOKENS.safeParse(text).data ?? text);
}
