/**
 * Shortens text without splitting a grapheme, such as an emoji or a letter with
 * its accent. Lengths are in UTF-16 code units.
 *
 * Runtimes may know different versions of Unicode, so do not clip text that each
 * member computes for its own copy of the state.
 *
 * @module
 */

/** Returns the longest prefix that fits in `maxLength`. */
export function clip(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  // A boundary depends on only one code point after it.
  return text.slice(
    0,
    findGrapheme(text.slice(0, maxLength + 2), maxLength).index,
  );
}

/** Returns the longest suffix that fits in `maxLength`. */
export function clipStart(text: string, maxLength: number): string {
  if (text.length <= maxLength) return text;
  const { index, segment } = findGrapheme(text, text.length - maxLength - 1);
  return text.slice(index + segment.length);
}

function findGrapheme(text: string, at: number): Intl.SegmentData {
  return new Intl.Segmenter().segment(text).containing(at) as Intl.SegmentData;
}
