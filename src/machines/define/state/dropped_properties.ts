/**
 * Finds a property of an input that a schema does not know, and drops.
 *
 * @module
 */
import { unshare } from "../../../codec/unshare.ts";
import { isObject } from "../../../util/is_object.ts";
import { isSame } from "../../../util/is_same.ts";
import { isInstance, isPlainObject } from "../../../util/realm.ts";

/** Each probe parses the whole input. Further properties count as dropped. */
const MAX_PROBES = 64;
/** Paths repeat their prefixes, so their total length can be quadratic. */
const MAX_LISTED_CHARACTERS = 250_000;

interface Property {
  readonly owner: Record<string, unknown>;
  readonly name: string;
  readonly path: string;
}

/**
 * Returns the path of the property, or `undefined` if there is none or the schema
 * refuses the input.
 *
 * A transform can consume a property, so its absence from the output is not
 * enough. The schema must also accept the input with `NaN` in its place.
 */
export function findDroppedProperty(
  parse: (input: unknown) => unknown,
  given: unknown,
): string | undefined {
  const input = unshare(given);
  const tryParse = () => {
    try {
      // The schema may change its input.
      return { output: parse(unshare(input)) };
    } catch {
      return undefined;
    }
  };
  const parsed = tryParse();
  if (parsed === undefined) return undefined;
  let probeCount = 0;
  for (const { name, owner, path } of listAbsent(input, parsed.output, "")) {
    const value = owner[name];
    owner[name] = NaN;
    if (++probeCount > MAX_PROBES || tryParse()) return path;
    owner[name] = value;
  }
  return undefined;
}

/**
 * Returns the paths of the properties that a schema drops. The list is empty if
 * it would be too long, or if the schema refuses the input or may consume one of
 * them.
 *
 * @param output What the schema has returned for this input, if that is known.
 */
export function listDropped(
  parse: (input: unknown) => unknown,
  given: unknown,
  output?: unknown,
): string[] {
  try {
    output ??= parse(unshare(given));
    const paths = [...listAbsent(given, output, "")].map(({ path }) => path);
    const length = paths.reduce((sum, path) => sum + path.length, 0);
    if (paths.length === 0 || length > MAX_LISTED_CHARACTERS) return [];
    const ignores = (edit: (property: Property) => unknown) => {
      const input = unshare(given);
      for (const property of [...listAbsent(input, output, "")]) edit(property);
      return isSame(parse(input), output);
    };
    // A schema that coerces a value, or only tests its presence, accepts `NaN`.
    const isDropped = ignores(({ name, owner }) => owner[name] = NaN) &&
      ignores(({ name, owner }) => delete owner[name]);
    return isDropped ? paths : [];
  } catch {
    return [];
  }
}

/** Yields the properties of `input` that `output` lacks, outer ones first. */
function* listAbsent(
  input: unknown,
  output: unknown,
  prefix: string,
): Generator<Property, void> {
  const owner = toItems(input);
  const isRecord = isPlainObject(owner);
  if (!isRecord && !Array.isArray(owner)) return;
  const kept = toItems(output);
  // The items of an array count only if an array is cut short, as by a tuple.
  const hasNames = isRecord || Array.isArray(input) && Array.isArray(output);
  for (const [name, value] of Object.entries(owner)) {
    if (value === undefined) continue;
    const path = prefix + name;
    const isKept = isObject(kept) && Object.hasOwn(kept, name);
    if (hasNames && !isKept) yield { owner, name, path } as Property;
    yield* listAbsent(value, isKept ? kept[name] : undefined, `${path}.`);
  }
}

function toItems(value: unknown): unknown {
  return isInstance(value, Map) || isInstance(value, Set) ? [...value] : value;
}
