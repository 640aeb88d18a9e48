/** The office's documents, and the one meaning of all ranges over them. */
import * as z from "zod";

export const DOC = z.object({
  id: z.int(),
  rank: z.int(),
  token: z.int().optional(),
  dueAt: z.date().optional(),
  labels: z.record(z.string(), z.boolean()),
  text: z.string(),
  /** Every migration drops this property. */
  secret: z.string().optional(),
});
export type Doc = z.infer<typeof DOC>;

export const SOURCES = ["table", "byRank", "byToken", "byDate"] as const;

export const RANGE_QUERY = z.object({
  source: z.enum(SOURCES),
  tenant: z.string(),
  prefix: z.enum(["tenant", "empty", "none"]),
  from: z.int().optional(),
  to: z.int().optional(),
  reverse: z.boolean().optional(),
  offset: z.int().optional(),
  limit: z.int().optional(),
});
export type RangeQuery = z.infer<typeof RANGE_QUERY>;
export type Entry = [key: [tenant: string, id: number], doc: Doc];

/** The result fits the query's source, which its type cannot express. */
export function toRange(query: RangeQuery): never {
  const { from, prefix, source, tenant, to, ...rest } = query;
  const isDate = source === "byDate";
  const bound = (value?: number) =>
    value === undefined ? value : isDate ? [new Date(value)] : [tenant, value];
  const prefixes = { tenant: [tenant], empty: [], none: undefined };
  const options = Object.entries({
    ...rest,
    prefix: isDate ? undefined : prefixes[prefix],
    from: bound(from),
    to: bound(to),
  });
  return Object.fromEntries(
    options.filter(([, it]) => it !== undefined),
  ) as never;
}

/** @param entries In the order of their keys. */
export function select(
  entries: readonly Entry[],
  query: RangeQuery,
): Entry[] | "TypeError" {
  const { from, limit, offset, prefix, reverse, source, tenant, to } = query;
  const isDate = source === "byDate";
  const isOpen = (from === undefined) !== (to === undefined);
  if (isOpen && prefix === "none" && !isDate) return "TypeError";
  const ownerOf = ([[owner]]: Entry) => isDate ? tenant : owner;
  const valueOf = ([, { dueAt, id, rank, token }]: Entry) =>
    ({ table: id, byRank: rank, byToken: token, byDate: dueAt?.getTime() })[
      source
    ];
  // Every comparison with NaN is false, as with NULL in SQL.
  const compare = (it: Entry, bound: number) =>
    ownerOf(it).localeCompare(tenant) || (valueOf(it) ?? NaN) - bound;
  const found = entries
    .filter((it) => prefix !== "tenant" || ownerOf(it) === tenant)
    .filter((it) => from === undefined || compare(it, from) >= 0)
    .filter((it) => to === undefined || compare(it, to) < 0)
    .sort((a, b) =>
      ownerOf(a).localeCompare(ownerOf(b)) ||
      (valueOf(a) ?? -1) - (valueOf(b) ?? -1)
    );
  return (reverse ? found.reverse() : found).slice(offset).slice(0, limit);
}
