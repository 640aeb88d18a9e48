/**
 * Finds a field in a JSON text that `JSON.parse` would silently drop.
 *
 * @module
 */
import { clip } from "../util/clip.ts";
import { parseOrNull } from "../util/parse_json.ts";
import { findStringEnd } from "./json_strings.ts";

const MAX_SHOWN_LENGTH = 40;

/** Describes the first field that an object has twice. Takes linear time. */
export function findRepeatedField(json: string): string | undefined {
  const objects: Set<unknown>[] = [];
  let [start, end] = [0, 0];
  for (let at = 0; at < json.length; at++) {
    const char = json[at];
    if (char === '"') {
      start = at + 1;
      end = at = findStringEnd(json, at);
    } else if (char === "{") objects.push(new Set());
    else if (char === "}") objects.pop();
    else if (char === ":") {
      const [fields, name] = [objects.at(-1), json.slice(start, end)];
      const key = name.includes("\\") ? parseOrNull(`"${name}"`) : name;
      if (fields === undefined || key === null) return undefined;
      // Malformed text must not make us decode one name many times.
      start = end;
      if (fields.has(key)) {
        return `the field "${clip(name, MAX_SHOWN_LENGTH)}" is repeated`;
      }
      fields.add(key);
    }
  }
  return undefined;
}
