/** A machine for live queries, which counts how often they run. */
import * as z from "zod";
import { defineMachine, HandlerError, Table } from "../../../mod.ts";

const Tenant = z.string();

/** The input of each run. A test clears it first. */
export const runs: string[] = [];

const defineInbox = (Mail: z.ZodString, mails?: (text: string) => string) =>
  defineMachine({
    version: mails ? 2 : 1,
    migrations: mails ? { 2: { mails } } : {},
    state: {
      mails: new Table({ key: z.tuple([Tenant, z.int()]), row: Mail }),
      banned: new Table({ key: z.string(), row: z.boolean() }),
    },
    event: z.string(),
    commands: {
      put: {
        input: z.tuple([z.array(Tenant), z.int(), z.string()]),
        run({ mails }, [tenants, id, text], ctx) {
          for (const tenant of tenants) mails.set([tenant, id], text);
          ctx.emit(text);
        },
      },
      ban: {
        input: z.string(),
        run: ({ banned }, user) => void banned.set(user, true),
      },
    },
    queries: {
      inbox: {
        input: Tenant,
        run({ banned, mails }, tenant, { caller = "" }) {
          runs.push(tenant);
          if (banned.has(caller)) throw new HandlerError("banned");
          return [...mails.values({ prefix: [tenant] })];
        },
      },
      padded: {
        input: z.int(),
        run({ mails }, length) {
          runs.push("padded");
          return (mails.get(["a", 0]) ?? "").padEnd(length);
        },
      },
      caller: (_state, _: void, { caller }) => caller,
    },
  });

export const newInbox = defineInbox(z.string());
/** A release that is refused if a mail has any text. */
export const newStrictInbox = defineInbox(z.string().max(0));
/** Creates a machine of version 2, which converts each mail. */
export const newMigratedInbox = (migrate: (text: string) => string): object =>
  defineInbox(z.string(), migrate)();

/** Consumes an iteration in the background. */
export class Consumer<T> {
  readonly results: T[] = [];
  /** The `code` of the error, or `done`. */
  end: unknown;
  readonly #iterator: AsyncIterator<T>;

  constructor(results: AsyncIterable<T>) {
    this.#iterator = results[Symbol.asyncIterator]();
    this.#consume().then(
      () => this.end = "done",
      (error) => this.end = error.code ?? error,
    );
  }

  async stop(): Promise<void> {
    await this.#iterator.return?.();
  }

  async #consume(): Promise<void> {
    for (;;) {
      const { done, value } = await this.#iterator.next();
      if (done) return;
      this.results.push(value);
    }
  }
}
