/**
 * Keeps a release from silently dropping an input property that a newer release
 * has added.
 *
 * A call or timer with an object as its input carries a *stamp*: `@`, the ID of
 * the input's schema, and the ID of the release that wrote it. A leader looks for
 * dropped properties only if its own schema has another ID. Releases have no
 * numbers, so the group records the order in which they first led.
 *
 * @module
 */
import { isObject } from "../../../util/is_object.ts";
import { encodeKey } from "../store/keys.ts";
import { findDroppedProperty, listDropped } from "./dropped_properties.ts";
import { fingerprint, idOfRelease } from "./fingerprint.ts";
import type { Rows } from "./transaction.ts";

export const STAMP_PREFIX = "@";
/** The length of a stamp without its release. */
const SCHEMA_LENGTH = 9;
/** The key in `META` of the IDs of the releases that have led, oldest first. */
const ORDER_KEY = encodeKey("releaseOrder");
const MAX_RELEASES = 32;
/** The libraries whose schemas show all their properties in their structure. */
const TRANSPARENT: readonly unknown[] = ["arktype", "valibot", "zod"];

/** What a release knows about the inputs of its commands and tasks. */
export interface InputSchemas {
  readonly commands: ReadonlyMap<string, InputParser>;
  readonly tasks: ReadonlyMap<string, InputParser>;
  readonly stamps: () => ReadonlyMap<string, string>;
}

interface InputParser {
  readonly parse: (input: unknown) => unknown;
}

/** What a timer records about the schema that has accepted its input. */
export interface TimerStamp {
  readonly stamp?: string | undefined;
  /** A hash of the paths that this schema drops too, as from a whole row. */
  readonly dropped?: string | undefined;
}

interface StampedInput extends TimerStamp {
  readonly name: string;
  readonly input?: unknown;
}

/** @param release The fingerprint of the release. */
export function createStamp(
  schema: unknown,
  version: number,
  release: string,
): string {
  const standard = isObject(schema) ? schema["~standard"] : undefined;
  // The source of functions varies among builds and runtimes.
  const hash = isObject(standard) && TRANSPARENT.includes(standard.vendor)
    ? fingerprint(schema, { skipsCode: true })
    : fingerprint([schema, version]);
  return STAMP_PREFIX + idOfRelease(hash) + idOfRelease(release);
}

/** Returns `undefined` for an input that has no properties. */
export function stampInput(
  release: InputSchemas,
  name: string,
  input: unknown,
): string | undefined {
  return isObject(input) ? release.stamps().get(name) : undefined;
}

/** @param output The parsed input, if it is at hand. */
export function stampTimer(
  release: InputSchemas,
  name: string,
  input: unknown,
  output?: unknown,
): TimerStamp {
  const stamp = stampInput(release, name, input);
  const parser = findParser(release, name);
  if (stamp === undefined || parser === undefined) return {};
  const paths = listDropped(parser.parse, input, output);
  if (paths.length === 0) return { stamp };
  return { stamp, dropped: idOfRelease(fingerprint(paths.sort())) };
}

/** Returns a stamp that no leader takes for that of an older release. */
export function withoutRelease(stamp: string): string {
  return stamp.slice(0, SCHEMA_LENGTH);
}

/** Records the releases with these fingerprints, unless they have led before. */
export function extendOrder(meta: Rows, fingerprints: readonly string[]): void {
  const ids = fingerprints.filter(Boolean).map(idOfRelease);
  const order = [...new Set([...readOrder(meta), ...ids])];
  if (order.length > 1) meta.set(ORDER_KEY, order.slice(-MAX_RELEASES));
}

/**
 * Returns the path of a property that this release would drop, unless the input
 * comes from an older release, whose property it has removed on purpose.
 *
 * A call from an unknown release comes from one that has not led yet. A timer
 * comes from a leader, so its release is unknown only if it is long gone.
 */
export function findNewProperty(
  release: InputSchemas,
  meta: () => Rows,
  { dropped, input, name, stamp }: StampedInput,
  kind: "call" | "timer",
): string | undefined {
  if (stamp === undefined) return undefined;
  const own = release.stamps().get(name) ?? stamp;
  if (stamp === own || stamp.startsWith(withoutRelease(own))) return undefined;
  const order = readOrder(meta());
  const position = order.indexOf(stamp.slice(SCHEMA_LENGTH));
  const isOlder = position < 0
    ? kind === "timer"
    : position < order.indexOf(own.slice(SCHEMA_LENGTH));
  const parser = findParser(release, name);
  if (isOlder || parser === undefined) return undefined;
  const dropsSame = dropped !== undefined &&
    dropped === stampTimer(release, name, input).dropped;
  return dropsSame ? undefined : findDroppedProperty(parser.parse, input);
}

function findParser(
  { commands, tasks }: InputSchemas,
  name: string,
): InputParser | undefined {
  return commands.get(name) ?? tasks.get(name);
}

function readOrder(meta: Rows): string[] {
  return meta.get(ORDER_KEY) as string[] | undefined ?? [];
}
