/**
 * Explains redirects. No client follows them, because that could turn a POST into a
 * GET, or send credentials elsewhere.
 *
 * @module
 */
import { clip } from "./clip.ts";

const STATUSES = [301, 302, 303, 307, 308];
const MAX_TARGET_LENGTH = 200;

interface ResponseHead {
  readonly headers: { get(name: string): string | null | undefined };
  readonly status: number;
  readonly type?: string;
}

/**
 * Describes a redirect for an error message, without the credentials and parameters
 * of its target. Returns `undefined` for any other response.
 *
 * @param url That of the request.
 */
export function describeRedirect(
  { headers, status, type }: ResponseHead,
  url: string,
): string | undefined {
  if (type === "opaqueredirect") {
    return "a redirect, whose target the browser shows only in its developer tools";
  }
  const location = headers.get("location");
  if (!location || !STATUSES.includes(status)) return undefined;
  const target = URL.canParse(location, url) && new URL(location, url);
  const shown = target && /^https?:$/.test(target.protocol)
    ? target.origin + target.pathname.replace(/;[^/]*/g, "")
    : "an invalid URL";
  return `a redirect (${status}) to ${clip(shown, MAX_TARGET_LENGTH)}`;
}
