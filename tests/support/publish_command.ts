/** The command with which the release workflow publishes to JSR. */
import { readFileSync } from "node:fs";
import { present } from "./present.ts";

export function readPublishCommand(): string[] {
  const workflow = readFileSync(".github/workflows/release.yml", "utf8");
  return present(/npx -y deno@\S+ publish/.exec(workflow))[0].split(" ");
}
