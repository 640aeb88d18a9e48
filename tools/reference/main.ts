/**
 * Generates the reference sections of the documentation from the code. With
 * `--check`, writes nothing and fails if a page is out of date.
 *
 * @module
 */
import { commands, commonFlags, serverCommands, settings } from "./cli.ts";
import { errorTables } from "./errors.ts";
import { fillPage } from "./markdown.ts";
import { metricsTable } from "./metrics.ts";
import { optionTables } from "./options.ts";
import { adminRoutes, serverRoutes } from "./routes.ts";
import { sampleLibrary, sampleServer } from "./samples.ts";

const [library, server] = await Promise.all([sampleLibrary(), sampleServer()]);

/** The generated sections of each page, in the order of its markers. */
const pages: Record<string, readonly string[]> = {
  "docs/reference/admin-api.md": [adminRoutes(library.openApi)],
  "docs/reference/cli.md": [commonFlags(), commands()],
  "docs/reference/errors.md": errorTables(),
  "docs/reference/metrics.md": [
    metricsTable(library.metrics, "balsa_raft_"),
    metricsTable(server.metrics, "process_"),
  ],
  "docs/reference/options.md": optionTables(),
  "docs/server/http-api.md": [serverRoutes(server.openApi)],
  "docs/server/metrics.md": [metricsTable(server.metrics, "balsa_kv_")],
  "docs/server/running.md": [serverCommands()],
  "docs/server/settings.md": settings(),
};

for (const [path, sections] of Object.entries(pages)) {
  const current = await Deno.readTextFile(path);
  const wanted = fillPage(path, current, sections);
  if (wanted === current) continue;
  if (Deno.args.includes("--check")) {
    console.error(`${path} is out of date: run \`deno task fix\``);
    Deno.exitCode = 1;
  } else {
    await Deno.writeTextFile(path, wanted);
  }
}
