/** Checks the facts in a message, so that its wording can change. */
import { assert } from "@std/assert";

/**
 * A number must appear as a whole number, so that 1 is not found in 10. A string
 * may appear anywhere.
 */
export type Fact = string | number | RegExp;

function mentions(text: string, fact: Fact): boolean {
  if (typeof fact === "string") return text.includes(fact);
  if (typeof fact === "number") {
    return text.match(/\d+/g)?.includes(`${fact}`) ?? false;
  }
  return fact.test(text);
}

/** Asserts that a message contains all facts, in any order. */
export function assertMentions(
  text: string | undefined,
  ...facts: readonly Fact[]
): void {
  for (const fact of facts) {
    assert(mentions(text ?? "", fact), `Expected ${fact} in: ${text}`);
  }
}

/** Asserts that there is one message for each list of facts, in this order. */
export function assertEachMentions(
  texts: readonly string[],
  ...lists: readonly (readonly Fact[])[]
): void {
  assert(
    texts.length === lists.length,
    `Expected ${lists.length} messages: ${JSON.stringify(texts)}`,
  );
  lists.forEach((facts, at) => assertMentions(texts[at], ...facts));
}
