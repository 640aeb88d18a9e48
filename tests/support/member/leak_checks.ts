/** Misplaced credentials, and a check that a failure does not print them. */
import { assert, assertRejects } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { inspect } from "node:util";
import { temporaryDirectory } from "../temporary_directory.ts";

/** Repeated, so that an excerpt of the secret is found too. */
export const MARK = "c0ffee";
export const SECRET = MARK.repeat(8);
/** The content of a token file during a rotation. */
export const TWO_LINES = `${SECRET}\n${SECRET}`;
export const KEY =
  `-----BEGIN PRIVATE KEY-----\n${SECRET}\n-----END PRIVATE KEY-----`;
export const NOBODY = "127.0.0.1:1";
export const URLS = [
  `http://me:${SECRET}@${NOBODY}/?a`,
  `https://me:${SECRET}@${NOBODY}`,
  `wss://me:${SECRET}@${NOBODY}`,
  `me:${SECRET}@${NOBODY}`,
];
export const QUERY = `http://${NOBODY}/?token=${SECRET}`;

export const directory = temporaryDirectory();
export const damaged = join(directory, "damaged");
writeFileSync(damaged, `${SECRET}\n${KEY}`);

export function assertHidden(output: unknown): void {
  const text = inspect(output, { depth: 10, maxStringLength: null });
  assert(!text.includes(MARK) && !text.includes("balsa-token"), text);
}

export function hides<T>(
  name: string,
  mistakes: readonly T[],
  attempt: (mistake: T) => unknown,
): void {
  for (const [at, mistake] of mistakes.entries()) {
    it(`${name}, mistake ${at + 1}`, async () => {
      assertHidden(await assertRejects(async () => await attempt(mistake)));
    });
  }
}
