/**
 * Members in Cloudflare's Durable Objects: a whole group, or the witness of two
 * servers. Idle members hibernate, and the next call or timer wakes them. This
 * module needs no `nodejs_compat`. It is tested under workerd, but not on
 * Cloudflare's network.
 *
 * This entry point is **experimental**: its API may change in any release. Its
 * stored data and backups open in every later release.
 *
 * @example A counter in three regions
 * ```ts
 * import { defineMachine } from "@balsa/raft";
 * import { durableGroup } from "@balsa/raft/durable-object";
 * import * as z from "zod";
 *
 * const counter = durableGroup({
 *   members: ["weur", "enam", "wnam"],
 *   machine: defineMachine({
 *     state: { total: 0 },
 *     commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
 *   }),
 * });
 * export class Member extends counter.Member {}
 *
 * const worker = {
 *   fetch: async (_: Request, env: object) =>
 *     Response.json(await counter.connect(env).commands.add(1)),
 * };
 * export default worker;
 * ```
 *
 * @experimental
 * @module
 */
export type { DurableClient, DurableWriteOptions } from "./durable_client.ts";
export type { RemoteCommandOptions } from "../rpc/client/client_calls.ts";
export type {
  DurableGroupOptions,
  DurableOptions,
  DurableWitnessOptions,
} from "./options.ts";
export {
  type DurableGroup,
  durableGroup,
  type DurableMember,
  type DurableMembers,
  durableWitness,
} from "./worker.ts";
