/** The machine and the tasks of the guide to a service for many tenants. */
import type { DefinedMachine, Page } from "@balsa/raft";
import { tutorialFile } from "../e2e/docs/tutorial.ts";

export type NewWebhooks = () => DefinedMachine<
  {
    setTenant(input: { tenant: string; url: string }): void;
    setUser(input: { tenant: string; user: string; email: string }): void;
    logIn(input: { tenant: string; email: string }): void;
    publish(body: string): number;
  },
  {
    deliveries(
      status: string,
    ): Page<[string, number], { body: string }, string>;
  }
>;

function load(file: string) {
  const code = tutorialFile(file, "docs/guides/tenants.md")
    .replace(/^import type .*$/gm, "");
  return import(`data:application/typescript,${encodeURIComponent(code)}`);
}

export const { newWebhooks } = await load("machine.ts");
export const { work } = await load("work.ts");
