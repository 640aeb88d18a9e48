/**
 * A member of the link shortener. Its arguments are its version and its options.
 *
 * @module
 */
import process from "node:process";
import { internalsOf } from "../../../src/contracts/machine_internals.ts";
import { startMember } from "../../../src/member/mod.ts";
import { defineLinks } from "../../support/machines/define/links.ts";

const [version, options = ""] = process.argv.slice(2);
const machine = defineLinks(Number(version), findHost)();
await startMember({ ...JSON.parse(options), machine });

/** Lets one URL slip through the release check, and then fail its migration. */
function findHost(url: string): string {
  return url === "late" &&
      internalsOf(machine).effects?.versions()?.stored === 1
    ? ""
    : new URL(url).host;
}
