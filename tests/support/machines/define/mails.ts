/**
 * A mail service with indexes and a task. Its second release renames the table,
 * and adds an index on a property that its migration computes.
 *
 * @module
 */
import * as z from "zod/mini";
import { defineMachine, Table } from "../../../../mod.ts";

const KEY = z.tuple([z.string(), z.int()]);
const MAIL = z.object({
  to: z.string(),
  isSent: z.boolean(),
  sentAt: z.optional(z.date()),
  text: z.optional(z.string()),
});
const INDEXES = {
  byTo: { on: ["to"] },
  bySent: { on: [0, "isSent"] },
  byFlag: { on: ["isSent"] },
  byTime: { on: ["sentAt"] },
} as const;

export type Mail = z.infer<typeof MAIL>;

export const newMails = defineMachine({
  state: {
    mails: new Table({ key: KEY, row: MAIL, indexes: INDEXES }),
    reports: 0,
  },
  tasks: {
    sendMail: { input: z.string(), report: "mailed", timeoutMs: 600_000 },
  },
  commands: {
    put: {
      input: z.array(z.tuple([KEY, MAIL])),
      run: ({ mails }, rows) => rows.forEach((row) => mails.set(...row)),
    },
    send: {
      input: z.string(),
      run: (_, to, ctx) => ctx.after(0, "sendMail", to),
    },
    remind: { run: (_, __, ctx) => ctx.after(86_400_000, "mailed", false) },
    mailed: { input: z.boolean(), run: (state) => void state.reports++ },
    sign: { run: (_, __, { caller }) => ({ caller, nonce: Math.random() }) },
  },
  queries: {
    reports: ({ reports }) => reports,
    hasReports: { input: z.int(), run: ({ reports }, min) => reports >= min },
    whoami: (_, __, { caller }) => caller ?? "nobody",
  },
});

/** Its migration fails on an address without `@`. */
export const newLetters = defineMachine({
  version: 2,
  state: {
    letters: new Table({
      key: KEY,
      row: z.extend(MAIL, { host: z.string() }),
      indexes: { byHost: { on: ["host"] } },
    }),
    reports: 0,
  },
  migrations: {
    2: {
      $rename: { mails: "letters" },
      letters: (row) => ({ ...row, host: row.to.split("@")[1].toLowerCase() }),
    },
  },
  commands: { reset: { run: (state) => void (state.reports = 0) } },
});
