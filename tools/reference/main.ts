/**
 * Generates the reference sections of the documentation from the code. With
 * `--check`, writes nothing and fails if a page is out of date.
 *
 * @module
 */
import { commands, commonFlags, sharedFlags } from "./cli.ts";
import { experimentalList } from "./entry_points.ts";
import { errorTables } from "./errors.ts";
import { limitTables } from "./limits.ts";
import { updatePages } from "./markdown.ts";
import { metricsTable } from "./metrics.ts";
import { optionTables } from "./options.ts";
import { adminRoutes } from "./routes.ts";
import { sampleLibrary } from "./samples.ts";

const library = await sampleLibrary();

updatePages({
  "docs/reference/admin-api.md": [adminRoutes(library.openApi)],
  "docs/reference/entry-points.md": [experimentalList()],
  "docs/reference/cli.md": [commonFlags(), sharedFlags(), commands()],
  "docs/reference/errors.md": errorTables(),
  "docs/reference/limits.md": [limitTables()],
  "docs/reference/metrics.md": [
    metricsTable(library.metrics, "balsa_raft_"),
    metricsTable(library.metrics, "process_"),
  ],
  "docs/reference/options.md": optionTables(),
});
