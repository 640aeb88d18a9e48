/**
 * Converts between a moment of a run and the fragment of a URL, such as
 * `seed=1&size=5&rules=balsa&do=900.write.2_950.cut.1.2&t=1200`.
 *
 * @module
 */
import type * as z from "zod/mini";
import { type Scenario, SCENARIOS } from "./scenarios.ts";
import {
  ACTION,
  MAX_ACTIONS,
  MAX_MEMBERS,
  MAX_TIME_MS,
  type Script,
  SETUP,
  TIME,
  type TimedAction,
} from "./script.ts";

export interface Link {
  readonly source: Scenario | Script;
  /** Defaults to the first chapter, or to the start of a script. */
  readonly time?: number | undefined;
}

const A_TIME = `a time from 0 to ${MAX_TIME_MS} ms`;

export function formatLink({ source, time }: Link & { time: number }): string {
  if ("id" in source) return `scenario=${source.id}&t=${time}`;
  const { seed, size, rules, actions } = source;
  const list = actions.map(({ at, action }) => [at, ...action].join("."));
  const setup = `seed=${seed}&size=${size}&rules=${rules}`;
  return `${setup}&do=${list.join("_")}&t=${time}`;
}

/** @throws {RangeError} If the link is damaged or exceeds a limit. */
export function parseLink(fragment: string): Link {
  const fields = new URLSearchParams(fragment);
  const time = fields.has("t")
    ? parse(TIME, fields.get("t"), A_TIME)
    : undefined;
  const name = fields.get("scenario");
  if (name !== null) {
    const source = SCENARIOS.find(({ id }) => id === name);
    return { source: source ?? refuse(name, "the name of a scenario"), time };
  }
  const { seed, size, rules } = SETUP.shape;
  const source = {
    seed: parse(seed, fields.get("seed"), "a seed of up to six digits"),
    size: parse(size, fields.get("size"), `1 to ${MAX_MEMBERS} members`),
    rules: parse(rules, fields.get("rules"), 'the rules "balsa" or "paper"'),
    actions: parseActions(fields.get("do")),
  };
  return { source, time };
}

function parseActions(list: string | null): TimedAction[] {
  const items = list ? list.split("_") : [];
  if (items.length > MAX_ACTIONS) {
    refuse(`${items.length} actions`, `at most ${MAX_ACTIONS}`);
  }
  let previous = 0;
  return items.map((item) => {
    const [time = "", ...words] = item.split(".");
    const at = parse(TIME, time, A_TIME);
    if (at < previous) refuse(item, "actions in chronological order");
    previous = at;
    const action = ACTION.safeParse(words.map(toValue)).data ??
      refuse(item, 'an action such as "900.write.2"');
    return { at, action };
  });
}

function parse<T>(
  schema: z.ZodMiniType<T>,
  text: string | null,
  expected: string,
): T {
  return schema.safeParse(toValue(text ?? "")).data ?? refuse(text, expected);
}

function toValue(word: string): string | number {
  return /^\d+$/.test(word) ? Number(word) : word;
}

function refuse(text: string | null, expected: string): never {
  const found = text ? `"${text.slice(0, 30)}"` : "nothing";
  throw new RangeError(
    `Cannot open this link: found ${found}, expected ${expected}`,
  );
}
