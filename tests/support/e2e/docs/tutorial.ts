/** Extracts the files that a reader of the tutorial saves, and calls its service. */
import { readFileSync } from "node:fs";
import { assertExists } from "@std/assert";

const TUTORIAL = "docs/getting-started/service.md";
const LABELS = { deno: "Deno", bun: "Bun", node: "Node" };

/** Returns the code block whose first line is a comment with the file's name. */
export function tutorialFile(
  name: string,
  page = TUTORIAL,
): string {
  const blocks = readFileSync(page, "utf8")
    .matchAll(/^```[\w ]+\n((?:\/\/|#) (\S+)\n.*?)^```/gms);
  const code = [...blocks].find((block) => block[2] === name)?.[1];
  assertExists(code, `${page} has no block for ${name}`);
  return code;
}

/** Returns the first TypeScript block that is labeled with the runtime. */
export function variantFor(
  runtime: keyof typeof LABELS,
  page = TUTORIAL,
): string {
  const fence = "```ts ignore " + `[${LABELS[runtime]}]\n`;
  const code = readFileSync(page, "utf8").split(fence)[1]?.split("```")[0];
  assertExists(code, `${page} has no variant for ${runtime}`);
  return code;
}

/** Returns `service.ts` with the server of the runtime. */
export function tutorialService(runtime: keyof typeof LABELS): string {
  return tutorialFile("service.ts") + variantFor(runtime);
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

/** The body of a response from `rpcApp`. */
export interface Answer {
  readonly value?: unknown;
  readonly error?: { readonly code: string; readonly outcome?: string };
}

/** Calls a command or query on the member at `origin`. */
export async function callTutorial(
  origin: string,
  name: string,
  input: unknown,
): Promise<Answer> {
  const response = await fetch(`${origin}/rpc/v1`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ name, input }),
  });
  return await response.json();
}
