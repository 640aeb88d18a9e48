/**
 * A link shortener whose second release cannot migrate a malformed URL.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  defineMachine,
  HandlerError,
  Table,
  type TableKey,
} from "../../../../mod.ts";

// deno-lint-ignore explicit-module-boundary-types -- the tests need the inferred calls
export function defineLinks(
  version: number,
  findHost = (url: string) => new URL(url).host,
) {
  const row = z.object({
    url: z.string(),
    ...version > 1 && { host: z.string() },
  });
  return defineMachine({
    state: {
      links: new Table<string, { url: string }>({ key: z.string(), row }),
      misc: new Table<TableKey, unknown>(),
      isOnline: false,
    },
    version,
    migrations: version === 1
      ? {}
      : { 2: { links: (row) => ({ ...row, host: findHost(row.url) }) } },
    commands: {
      add: {
        input: z.record(z.string(), z.string()),
        run({ links }, urls) {
          for (const [slug, url] of Object.entries(urls)) {
            links.set(slug, { url });
          }
        },
      },
      put: {
        input: z.array(z.tuple([z.any(), z.unknown()])),
        run: ({ misc }, rows) => rows.forEach((row) => misc.set(...row)),
      },
      schedule: {
        input: z.int(),
        run: (_, ms, ctx) => ctx.after(ms, "notify"),
      },
      notify: {
        run({ isOnline }) {
          if (!isOnline) {
            throw new HandlerError("offline", "The mail server is offline");
          }
        },
      },
      connect: { run: (state) => void (state.isOnline = true) },
    },
    queries: {
      get: ({ links }, slug: string) => links.get(slug),
      misc: ({ misc }) => [...misc],
    },
  });
}
