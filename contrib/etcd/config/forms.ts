/**
 * Zod schemas for setting values. Each accepts both text, from a flag or an
 * environment variable, and JSON, from the configuration file.
 *
 * @module
 */
import { type MemberAddress, splitList } from "@balsa/raft";
import * as z from "zod";
import {
  ADDRESS,
  formatHostPort,
  hasWildcardHost,
  HOST_NAMES,
  isWebSocketUrl,
  MEMBER_NAMES,
  parseHostPort,
  parseTime,
  PATH,
} from "../internal.ts";

/** How the help and error messages describe a value format. */
export interface Form {
  /** The placeholder of the value. An on/off flag has none. */
  readonly value?: string;
  /** Follows the word "expected" in an error message. */
  readonly expected: string;
  /** The limits of a number or a time, for the reference. */
  readonly range?: string;
}

/** The form of each schema in this module. */
export const FORMS = z.registry<Form>();

/** The largest number of addresses in `--members`. */
export const MAX_MEMBERS = 99;

/** Describes an address for other hosts in error messages. */
export const REACHABLE =
  "a HOST:PORT that others can reach, not 0.0.0.0 or [::]";
const OR_URL =
  "; with --transport websocket, an address is a ws:// or wss:// URL";

function form<T extends z.ZodType>(schema: T, names: Form): T {
  FORMS.add(schema, names);
  return schema;
}

/** A comma-separated list. */
function list<T>(item: z.ZodType<T>): z.ZodType<T[]> {
  return z.union([z.int(), z.string().max(1 << 16)])
    .transform((text): unknown => splitList(`${text}`)).pipe(z.array(item));
}

/** A flag without a value, which is off by default. */
export function onOff(): z.ZodDefault<z.ZodType<boolean>> {
  const word = z.stringbool({ truthy: ["true"], falsy: ["false"] });
  return form(z.union([z.boolean(), word]), { expected: "true or false" })
    .default(false);
}

export function choice<const T extends readonly string[]>(
  ...words: T
): z.ZodType<T[number]> {
  return form(z.enum(words), {
    value: words.join("|"),
    expected: words.length > 2
      ? `one of ${words.join(", ")}`
      : words.join(" or "),
  });
}

/** An integer in an inclusive range. */
export function count(least: number, most = Infinity): z.ZodType<number> {
  const digits = z.string().regex(/^\d{1,15}$/).transform(Number);
  const limits = z.int().min(least).max(most);
  const range = most === Infinity
    ? `at least ${least}`
    : `from ${least} to ${most}`;
  return form(z.union([z.int(), digits]).pipe(limits), {
    value: "N",
    range,
    expected: `a whole number ${most === Infinity ? "of " : ""}${range}`,
  });
}

/** A size such as `1.5MiB`. The result is in bytes. */
export function bytes(least: string, most?: string): z.ZodType<number> {
  const text = z.string().regex(/^\d{1,15}((\.\d{1,3})?[KMG]iB)?$/)
    .transform(parseSize);
  const limits = z.int().min(parseSize(least))
    .max(most === undefined ? Infinity : parseSize(most));
  const range = most ? `from ${least} to ${most}` : `at least ${least}`;
  return form(z.union([z.number(), text]).pipe(limits), {
    range,
    value: "SIZE",
    expected: `a size ${
      most ? "" : "of "
    }${range} (KiB, MiB or GiB; a plain number is in bytes)`,
  });
}

function parseSize(text: string): number {
  const power = ["KiB", "MiB", "GiB"].indexOf(text.slice(-3)) + 1;
  return Math.round(parseFloat(text) * 1024 ** power);
}

/** A time such as `5s`. The result is in milliseconds. */
export function time(least: string, most?: string): z.ZodType<number> {
  const text = z.string().regex(/^\d{1,9}(ms|s|m)?$/).transform(parseTime);
  const limits = z.int().min(parseTime(least))
    .max(most === undefined ? Infinity : parseTime(most));
  const range = most ? `from ${least} to ${most}` : `at least ${least}`;
  return form(z.union([z.number(), text]).pipe(limits), {
    range,
    value: "TIME",
    expected: `a time ${
      most ? "" : "of "
    }${range} (ms, s or m; a plain number is in milliseconds)`,
  });
}

export const file = form(z.string().max(4096).pipe(PATH), {
  value: "FILE",
  expected: "the path of a file",
});

/** `readServeConfig` refuses slips, and says where they have left data. */
export const directory = form(z.string().max(4096), {
  value: "DIR",
  expected: "a directory",
});

export const name = form(z.string().regex(/^[\x21-\x7e]{1,200}$/), {
  value: "NAME",
  expected: "1 to 200 visible ASCII characters",
});

/** Host names as in the `Host` header, but without a port. */
export const hostNames = form(list(z.string()).readonly().pipe(HOST_NAMES), {
  value: "NAME,…",
  expected: "NAME,NAME",
});

export const memberNames = form(
  list(z.string()).readonly().pipe(MEMBER_NAMES.def.innerType),
  {
    value: "NAME,…",
    expected: "host names, IP addresses or *.DOMAIN, without ports",
  },
);

export const memberIds = form(list(count(1)), {
  value: "ID,…",
  expected: "ids of members, separated by commas",
});

/** An address to listen on. Port 0 selects a free port. */
export const hostPort = form(
  z.string().pipe(ADDRESS).transform(parseHostPort)
    .pipe(z.object({ host: z.string(), port: z.int() })),
  { value: "HOST:PORT", expected: "HOST:PORT" },
);

const withPort = hostPort.refine(({ port }) => port > 0);

/** An address to listen on, with a port that others can know beforehand. */
export const fixedAddress = form(withPort.transform(formatHostPort), {
  value: "HOST:PORT",
  expected: "HOST:PORT",
});

/** Normalized, because members compare addresses as strings. */
export const reachableAddress = form(
  withPort.transform(formatHostPort).refine((address) =>
    !hasWildcardHost(address)
  )
    .refine((address) => URL.canParse(`http://${address}`)),
  { value: "HOST:PORT", expected: REACHABLE },
);

/** The address of a member for other members, with any transport. */
export const raftAddress = form(
  z.union([
    reachableAddress,
    z.string().trim().regex(/^[^,=]{1,255}$/).refine(isWebSocketUrl),
  ]),
  { value: "HOST:PORT", expected: `${REACHABLE}${OR_URL}` },
);

const address = z.string().regex(/^[^=]*$/).pipe(raftAddress);
const pair = z.string().transform((text): unknown => text.split("="));
const member = z.tuple([count(1), address]);

/** The addresses of members, either all with IDs or all without. */
export const members = form(
  z.union([
    z.union([z.array(address), list(address)]),
    z.union([
      z.record(z.string(), z.string())
        .transform((record): unknown => Object.entries(record))
        .pipe(z.array(member)),
      list(pair.pipe(member)),
    ]).transform((pairs) =>
      pairs.map(([id, address]): MemberAddress => ({ id, address }))
        .sort((a, b) => a.id - b.id)
    ),
  ]).refine(({ length }) => length >= 1 && length <= MAX_MEMBERS),
  {
    value: "[ID=]HOST:PORT,…",
    expected:
      `HOST:PORT,HOST:PORT,… or ID=HOST:PORT,ID=HOST:PORT,… with at most ${MAX_MEMBERS} addresses that others can reach, not 0.0.0.0 or [::]${OR_URL}`,
  },
);

/** A number of changes, or `manual`. */
export const history = form(z.union([count(1), z.literal("manual")]), {
  value: "N|manual",
  expected: "a whole number of at least 1, or manual",
});
