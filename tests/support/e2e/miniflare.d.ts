/**
 * The part of miniflare that the tests use. Its own types would replace globals
 * such as `Response` with those of Workers, in all files that are checked.
 */

interface Options {
  readonly handleStructuredLogs?: (
    log: { readonly level: string; readonly message: string },
  ) => void;
  readonly [name: string]: unknown;
}

export function convertV4MiniflareOptions(options: Options): object;

export class Miniflare {
  constructor(options: object);
  readonly ready: Promise<URL>;
  dispatchFetch(url: string): Promise<Response>;
  dispose(): Promise<void>;
}
