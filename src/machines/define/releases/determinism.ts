/**
 * Detects a migration whose result depends on the clock or on random numbers.
 *
 * A second run reveals a random ID, but not today's date or a coin toss. So a
 * migration that has read the clock or `Math.random` runs twice more, with extreme
 * values. Reading them is not a fault by itself, because date libraries and
 * loggers do so.
 *
 * @module
 */
import { isObject } from "../../../util/is_object.ts";
import { isSame } from "../../../util/is_same.ts";
import {
  replaceDate,
  type ReplacedGlobal,
  withReplaced,
} from "../../../util/replace_globals.ts";

/** Calls a user's function, in which the clock and random numbers may be replaced. */
export type Surroundings = <T>(work: () => T) => T;

interface Extreme {
  readonly time: number;
  readonly draw: number;
}

/** The times differ in every unit, from the millisecond to the weekday. */
const EXTREMES: readonly Extreme[] = [
  { time: Date.UTC(1971, 1, 3, 4, 5, 6, 7), draw: 0 },
  { time: Date.UTC(2201, 7, 22, 17, 38, 49, 876), draw: 1 - Number.EPSILON },
];

/** Takes a few milliseconds. Some runtimes freeze the clock while code runs. */
const MAX_CLOCK_POLLS = 100_000;

/** The part of `Temporal` that reads the clock, on runtimes that have it. */
interface TemporalClock {
  readonly Now: { timeZoneId(): string };
  readonly Instant: {
    fromEpochMilliseconds(ms: number): {
      toZonedDateTimeISO(zone: unknown): Record<string, () => unknown>;
    };
  };
}

/** Maps a method of `Temporal.Now` to the conversion of a zoned time. */
const TEMPORAL_METHODS = Object.entries({
  instant: "toInstant",
  plainDateISO: "toPlainDate",
  plainDateTimeISO: "toPlainDateTime",
  plainTimeISO: "toPlainTime",
  zonedDateTimeISO: "",
});

/**
 * @param expected The result of a first run.
 * @param rerun Runs the migration again, on a new copy of the same data.
 * @throws {TypeError} If another run has another result.
 */
export function assertDeterministic(
  expected: unknown,
  rerun: (within: Surroundings) => unknown,
): void {
  let hasRead = false;
  const agrees = (extreme?: Extreme) => {
    const replacements = replaceSources(extreme, () => hasRead = true);
    const within: Surroundings = (work) => {
      const startedAt = Date.now();
      const result = withReplaced(replacements, work);
      // A saved reference, as in `.default(Date.now)`, escapes the replacement.
      if (extreme === undefined && hasNumber(result, startedAt, Date.now())) {
        hasRead = true;
        awaitNextMillisecond();
      }
      return result;
    };
    try {
      return isSame(expected, rerun(within));
    } catch {
      // A migration may validate its data against the clock.
      return true;
    }
  };
  if (agrees() && (!hasRead || EXTREMES.every(agrees))) return;
  throw new TypeError(
    "The migration's result depends on the clock or on random numbers, so reads would disagree. Derive it from the stored data, or fill it in with a command",
  );
}

function hasNumber(value: unknown, min: number, max: number): boolean {
  if (typeof value === "number") return value >= min && value <= max;
  return isObject(value) && !ArrayBuffer.isView(value) &&
    Object.values(value).some((item) => hasNumber(item, min, max));
}

function awaitNextMillisecond(): void {
  const startedAt = Date.now();
  for (let polls = 0; polls < MAX_CLOCK_POLLS; polls++) {
    if (Date.now() !== startedAt) return;
  }
}

/**
 * The clock keeps running, and only the first draw is extreme, so that a loop
 * that waits for another value ends.
 */
function replaceSources(
  extreme: Extreme | undefined,
  onRead: () => void,
): ReplacedGlobal[] {
  const { now } = Date;
  const { random } = Math;
  const offset = extreme === undefined ? 0 : extreme.time - now();
  let drawCount = 0;
  const wallNow = () => {
    onRead();
    return now() + offset;
  };
  const draw = () => {
    onRead();
    return extreme !== undefined && drawCount++ === 0 ? extreme.draw : random();
  };
  return [
    ...replaceDate(wallNow),
    ...replaceTemporal(wallNow),
    [Math, "random", draw],
  ];
}

function replaceTemporal(wallNow: () => number): ReplacedGlobal[] {
  const temporal: TemporalClock | undefined = Reflect.get(
    globalThis as object,
    "Temporal",
  );
  if (temporal === undefined) return [];
  const { Instant, Now } = temporal;
  return TEMPORAL_METHODS.map(([name, conversion]) => [
    Now,
    name,
    (zone: unknown = Now.timeZoneId()) => {
      const zoned = Instant.fromEpochMilliseconds(wallNow()).toZonedDateTimeISO(
        zone,
      );
      return zoned[conversion]?.() ?? zoned;
    },
  ]);
}
