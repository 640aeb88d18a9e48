import { it } from "node:test";
import { assertEquals, assertMatch } from "@std/assert";
import { Log } from "../../../util/log.ts";

it("The log escapes controls in both formats, and JSON keeps its value", () => {
  const text = "a\x1b[2J\x7f\x9b2J\x9d0;title\x9c\u202e\nforged";
  const log = new Log(() => {});
  assertMatch(log.format("warn", text), /^[ -~]+\n {2}forged$/);
  log.settings = { format: "json", level: "info" };
  const line = log.format("warn", text, { peer: text });
  assertMatch(line, /^[ -~]+$/);
  const { message, peer } = JSON.parse(line);
  assertEquals([message, peer], [text, text]);
});
