/**
 * The work of `groups.ts`, which is the same for Balsa and NATS: each write
 * appends a message to one of many replicated streams.
 *
 * @module
 */
import * as z from "zod";
import { measureCalls } from "./load.ts";
import type { Actions } from "./member_process.ts";

/** A way into a cluster, through one of its servers. */
export interface Streams {
  create(name: string): Promise<unknown>;
  /** Resolves once a majority has flushed the message. */
  append(name: string, message: string): Promise<unknown>;
}

/** Number of streams that are created at the same time. */
const CREATORS = 32;

const LOAD = z.object({
  streams: z.int(),
  callers: z.int(),
  valueBytes: z.int(),
  seconds: z.number(),
});

/** Returns the actions of a process that has callers on each of `servers`. */
export function streamActions(servers: readonly Streams[]): Actions {
  let count = 0;
  return {
    create: (total) =>
      Promise.all(Array.from({ length: CREATORS }, async () => {
        while (count < z.int().parse(total)) {
          await servers[0]?.create(`s${count++}`);
        }
      })),
    load(input) {
      const { callers, seconds, streams, valueBytes } = LOAD.parse(input);
      const message = "v".repeat(valueBytes);
      return Promise.all(servers.map((server) => {
        const call = () =>
          server.append(`s${Math.floor(Math.random() * streams)}`, message);
        return measureCalls(Array(callers).fill(call), { seconds });
      }));
    },
  };
}
