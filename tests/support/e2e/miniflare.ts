/** Starts workerd. Only this file may import miniflare, see `miniflare.d.ts`. */
// @ts-types="./miniflare.d.ts"
import { convertV4MiniflareOptions, Miniflare } from "miniflare";

export type { Miniflare };

export function startMiniflare(
  options: Parameters<typeof convertV4MiniflareOptions>[0],
): Miniflare {
  return new Miniflare(convertV4MiniflareOptions(options));
}
