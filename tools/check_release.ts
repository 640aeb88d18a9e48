/**
 * `deno task release:check TAG`: checks that the repository is ready for the tag,
 * and prints the release notes.
 *
 * @module
 */
import { existsSync, readFileSync } from "node:fs";
import process from "node:process";
import { VERSION } from "./packages.ts";

const [tag = ""] = process.argv.slice(2);
const version = tag.slice(1);

function refuse(reason: string): never {
  console.error(`Cannot release "${tag}": ${reason}`);
  process.exit(1);
}

if (!/^v\d+\.\d+\.\d+$/.test(tag)) refuse("expected a tag such as v1.2.3");
if (version !== VERSION) refuse(`deno.json has the version ${VERSION}`);
if (!existsSync(`tests/support/golden/releases/${version}`)) {
  refuse("it has no golden files. Run `deno task release:freeze`");
}
const heading = `${version}\n`;
const section = readFileSync("CHANGELOG.md", "utf8").split(/^## /m)
  .find((section) => section.startsWith(heading));
if (section === undefined) {
  refuse(`CHANGELOG.md has no section "## ${version}"`);
}
// The notes appear on the page of a release, where such a link leads nowhere.
const [link] = /\]\((?!https:)[^)]*\)/.exec(section) ?? [];
if (link !== undefined) {
  refuse(`its notes have the relative link ${link.slice(1)}`);
}
console.log(section.slice(heading.length).trim());
