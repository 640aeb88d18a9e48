/** Texts that mislead any code that searches a message for keys, paths or commands. */
import * as fc from "fast-check";

const PIECE = fc.constantFrom(
  ..." '\"`[]/\\:…\n\u2028",
  '"] has ',
  "state.rows[",
  "Cannot commit a: ",
  "handlerBug: ",
  "the option `force`",
  ": force is 1, expected ",
  "`balsa groups`",
  "`balsa ",
);

/** Returns the same texts on every run. Each has `word` in several places. */
export async function trickyTexts(
  word: string,
  count: number,
): Promise<string[]> {
  const part = fc.array(PIECE, { maxLength: 3 }).map((all) => all.join(""));
  const options = { numRuns: count, seed: 1 };
  const samples = await fc.sample(fc.tuple(part, part, part), options);
  return samples.map((parts) => parts.join(word));
}
