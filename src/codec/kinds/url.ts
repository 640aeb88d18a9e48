/**
 * The URL at which an app is mounted.
 *
 * @module
 */

/**
 * Returns the normalized URL without a trailing slash, so that a route can be
 * appended. Returns `undefined` unless it is an HTTP or HTTPS URL without a
 * query or a fragment.
 *
 * @param resolve Makes the URL absolute, and throws if it is malformed.
 */
export function parseBaseUrl(
  url: string | URL,
  resolve = (text: string): string => new URL(text).href,
): string | undefined {
  const text = `${url}`.trim();
  // URL parsers would drop a line break between two URLs, and resolve a quoted one as a path.
  if (/^$|\p{Cc}|^["'“‘]/u.test(text)) return undefined;
  try {
    const href = resolve(text);
    return /^https?:[^?#]+$/.test(href)
      ? withoutTrailingSlash(href)
      : undefined;
  } catch {
    return undefined;
  }
}

/** Drops the slashes at the end of a URL or of `host:port`. */
export function withoutTrailingSlash(text: string): string {
  return text.replace(/(?<=[^/])\/+$/, "");
}
