/**
 * Installs the programs of CI's tests where it can, and prints what is still
 * missing. Debian's packages need root.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import process from "node:process";
import { isMet, type Prerequisite, requires } from "../requires.ts";
import { requireNode } from "./node_version.ts";

const DEBIAN_PACKAGES = new Map<Prerequisite, string>([
  ["browser", "chromium"],
  ["curl", "curl"],
  ["namespaces", "iproute2"],
  ["openssl", "openssl"],
]);

function runApt(...args: string[]): void {
  const { status, stderr, error } = spawnSync("apt-get", ["-qq", ...args], {
    encoding: "utf8",
    env: { ...process.env, DEBIAN_FRONTEND: "noninteractive" },
  });
  if (status === 0) return;
  console.warn(`Cannot run apt-get ${args[0]}: ${error?.message ?? stderr}`);
}

requireNode();
const missing = [...DEBIAN_PACKAGES]
  .filter(([prerequisite]) => !isMet(prerequisite))
  .map(([, name]) => name);
if (missing.length > 0 && isMet("root")) {
  runApt("update");
  runApt("install", "--no-install-recommends", ...missing);
}
requires(...DEBIAN_PACKAGES.keys());
