/**
 * Finds regular expression literals that take super-linear time, in all code that
 * users run. `scslre` only considers runs of one character, so it complements
 * `verify hostile -- --growth`.
 *
 * This is not a rule of `lint_plugin.ts`, which can import only the packages of
 * `deno.json`. It is a test because only `deno test` exposes the linter's parser.
 *
 * @module
 */
import assert from "node:assert/strict";
import { globSync, readFileSync } from "node:fs";
import { analyse } from "scslre";

const FILES = "{src,storage,transports,examples,contrib,docs}/**/*.{js,ts,tsx}";

const rule: Deno.lint.Rule = {
  create: (context) => ({
    Literal(node) {
      if (!("regex" in node) || !node.regex) return;
      const { flags, pattern: source } = node.regex;
      const [report] = analyse({ source, flags }).reports;
      if (report === undefined) return;
      const run = report.character.literal.source;
      const message = `/${source}/ is slow on a long run of /${run}/`;
      context.report({ node, message });
    },
  }),
};

function lint(file: string, text = readFileSync(file, "utf8")): string[] {
  return Deno.lint.runPlugin({ name: "regexp", rules: { rule } }, file, text)
    .map(({ message }) => `${file}: ${message}`);
}

Deno.test("finds quadratic and exponential expressions", () => {
  assert.equal(lint("a.ts", "[/a+$/, /^(a+)+$/, /^a+$/]").length, 2);
});

Deno.test("no regular expression takes super-linear time", () => {
  const files = globSync(FILES, { exclude: ["**/node_modules", "**/tests"] });
  assert.notEqual(files.length, 0);
  assert.deepEqual(files.flatMap((file) => lint(file)), []);
});
