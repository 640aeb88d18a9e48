/**
 * Parses JSON from clients.
 *
 * @module
 */

/** Default maximum number of fields, objects and lists. */
const MAX_PARTS = 10_000;
const decoder = new TextDecoder("utf-8", { fatal: true });

/**
 * Parses JSON. Unlike `JSON.parse`, it refuses objects that have two fields with
 * the same name. `JSON.parse` would ignore the first one, and a transaction would
 * lack an operation. It also refuses text with too many parts, because
 * `JSON.parse` needs seconds for a million of them.
 *
 * @throws {Error} If the bytes are not UTF-8, or if the JSON is invalid or
 * refused.
 */
export function parseJson(
  bytes: Uint8Array,
  maxParts: number = MAX_PARTS,
): unknown {
  const text = decoder.decode(bytes);
  checkParts(text, maxParts);
  return JSON.parse(text);
}

/** Throws if an object has a name twice, or if there are too many parts. */
function checkParts(json: string, maxParts: number): void {
  const objects: Set<string>[] = [];
  let count = 0;
  let textAt = 0;
  let textEnd = 0;
  for (let at = 0; at < json.length; at++) {
    switch (json[at]) {
      case '"':
        textAt = at;
        at = endOfText(json, at);
        textEnd = at + 1;
        continue;
      case "{":
        objects.push(new Set());
        break;
      case "}":
        objects.pop();
        continue;
      case ":": {
        // The text before a colon is a name. It may contain escapes.
        const name = String(JSON.parse(json.slice(textAt, textEnd)));
        // Clear the text. Otherwise, invalid JSON with many colons after one
        // long text would make this loop parse the text many times.
        textAt = textEnd;
        const names = objects.at(-1);
        if (names?.has(name) === true) {
          throw new Error(`An object has two fields "${name}"`);
        }
        names?.add(name);
        break;
      }
      case "[":
        break;
      default:
        continue;
    }
    if (++count > maxParts) {
      throw new Error(
        `More than ${maxParts} fields, objects and lists`,
      );
    }
  }
}

/** Returns the position of the quote that ends the text at `start`. */
function endOfText(json: string, start: number): number {
  let at = start + 1;
  while (at < json.length && json[at] !== '"') at += json[at] === "\\" ? 2 : 1;
  return at;
}
