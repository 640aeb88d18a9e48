/**
 * Parses JSON from clients.
 *
 * @module
 */

/** Default maximum number of fields, objects and lists. */
const MAX_PARTS = 10_000;
const decoder = new TextDecoder("utf-8", { fatal: true });

/**
 * Like `JSON.parse`, but rejects duplicate field names, which could silently
 * drop an operation from a transaction. It also limits the number of parts,
 * because parsing a million of them takes seconds.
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

/** Throws on duplicate field names or too many parts. */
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
        // The string before a colon is a field name, possibly with escapes.
        const name = String(JSON.parse(json.slice(textAt, textEnd)));
        // Consume the string, or invalid JSON with many colons after one long
        // string would take quadratic time.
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

/** Returns the position of the quote that closes the string at `start`. */
function endOfText(json: string, start: number): number {
  let at = start + 1;
  while (at < json.length && json[at] !== '"') at += json[at] === "\\" ? 2 : 1;
  return at;
}
