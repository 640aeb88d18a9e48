/** Extracts the files that a reader of the tutorial saves, and calls its service. */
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

/** Returns `client.ts` for members with these HTTP ports. */
export function tutorialClient(ports: readonly number[]): string {
  return tutorialFile("client.ts")
    .replace(/:800(\d)/g, (_, id) => `:${ports[id - 1]}`);
}

/** The body of a response from `rpcApp`, without its hints for `connect`. */
export interface Answer {
  readonly value?: unknown;
  readonly error?: { readonly code: string; readonly outcome?: string };
}

/** Parses a response, and drops the hints, which differ from run to run. */
export function parseAnswer(json: string): Answer {
  const { isLeader: _, index: _index, indexMs: _ms, ...answer } = JSON.parse(
    json,
  );
  return answer;
}

/** Makes a call such as `queries/get` on the member at `origin`. */
export async function callTutorial(
  origin: string,
  call: string,
  input: unknown,
): Promise<Answer> {
  const response = await fetch(`${origin}/rpc/${call}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ input }),
  });
  return parseAnswer(await response.text());
}
