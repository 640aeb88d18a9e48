/**
 * Checks the Node that tests start.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import manifest from "../../../package.json" with { type: "json" };
import { refuse } from "./jobs.ts";

const OLDEST = manifest.engines.node.replace(">=", "");

/** Exits unless the `node` on the PATH is one that the package supports. */
export function requireNode(): void {
  const { status, stdout } = spawnSync("node", ["--version"]);
  const found = status === 0 ? `${stdout}`.trim().slice(1) : "";
  if (found.localeCompare(OLDEST, "en", { numeric: true }) >= 0) return;
  refuse(
    `Cannot run the tests: they need Node ${OLDEST} or later, but the PATH has ${
      found || "none"
    }`,
  );
}
