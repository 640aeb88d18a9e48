/** Extracts the files that a reader of the tutorial saves. */
import { readFileSync } from "node:fs";
import { assertExists } from "@std/assert";

/** Returns the code block whose first line is a comment with the file's name. */
export function tutorialFile(
  name: string,
  page = "docs/getting-started/service.md",
): string {
  const blocks = readFileSync(page, "utf8")
    .matchAll(/^```[\w ]+\n((?:\/\/|#) (\S+)\n.*?)^```/gms);
  const code = [...blocks].find((block) => block[2] === name)?.[1];
  assertExists(code, `${page} has no block for ${name}`);
  return code;
}

/** Returns `.env` with the credentials that the reader generates. */
export function tutorialSettings(): string {
  const credentials =
    `RAFT_SECRET=${crypto.randomUUID()}\nADMIN_TOKEN=local-token\n`;
  return tutorialFile(".env") + credentials;
}
