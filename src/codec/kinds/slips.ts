/**
 * What shells, editors and environment files leave in a value by mistake.
 *
 * @module
 */
import * as z from "zod/mini";
import { redactUrls } from "../../util/redact.ts";

/** A pattern, and what is wrong with a text that matches it. */
export type Slip = readonly [pattern: RegExp, cause: string];

/** The slips that any kind of value can have. The first match counts. */
export const SLIPS: readonly Slip[] = [
  [/^$/, "is empty"],
  [/\r$/, "ends in a carriage return, as the lines of a CRLF file do"],
  [/[\p{Cc}\u200b\ufeff]/u, "contains an invisible character"],
  [/^\s|\s$/, "starts or ends with a space"],
  [/^["'“‘].*["'”’]$/, "includes its quotes"],
];

/** Returns the quoted text and its first slip, to follow the word "is". */
export function describeSlip(
  text: string,
  slips: readonly Slip[] = SLIPS,
): string | undefined {
  const cause = slips.find(([pattern]) => pattern.test(text))?.[1];
  if (cause === undefined) return undefined;
  if (text === "") return "empty";
  return `${JSON.stringify(redactUrls(text))}, which ${cause}`;
}

/** A string that passes {@linkcode noSlips}. */
export function withoutSlips(
  expected: string,
  slips: readonly Slip[] = SLIPS,
): z.ZodMiniString<string> {
  return z.string().check(noSlips(expected, slips));
}

/**
 * Refuses slips. The message of an issue completes "expected …", and its
 * `params.found` follows the subject, as `parseOptions` needs them.
 */
export function noSlips(
  expected: string,
  slips: readonly Slip[] = SLIPS,
): z.core.$ZodCheck<string> {
  return z.check<string>(({ value, issues }) => {
    const slip = describeSlip(value, slips);
    if (slip === undefined) return;
    issues.push({
      code: "custom",
      input: value,
      message: expected,
      params: { found: `is ${slip}` },
      // Lets a union report this issue instead of its own.
      continue: true,
    });
  });
}

/** Returns why a kind refuses a value, to follow the value's subject. */
export function describeRefusal(
  kind: z.core.$ZodType,
  value: unknown,
): string | undefined {
  const issue = z.safeParse(kind, value).error?.issues[0];
  if (issue === undefined) return undefined;
  const found = issue.code === "custom" ? issue.params?.found : undefined;
  return `${found ?? `is ${JSON.stringify(value)}`}, expected ${issue.message}`;
}
