/**
 * Like `entry.ts`, for the processes of `groups.ts`. It is separate so that no
 * other benchmark downloads the NATS client.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { serveActions } from "./member_process.ts";
import { streamActions, type Streams } from "./streams.ts";

async function open(command: unknown, options: unknown): Promise<Streams[]> {
  if (command === "natsClient") {
    const { connectToNats } = await import("./streams_nats.ts");
    return Promise.all(z.array(z.string()).parse(options).map(connectToNats));
  }
  const { startStreamHost } = await import("./streams_balsa.ts");
  const { isPlain, place } = z.object({
    isPlain: z.boolean(),
    place: z.object({
      id: z.int(),
      members: z.array(z.string()),
      directory: z.string(),
    }),
  }).parse(options);
  return [await startStreamHost(place, isPlain)];
}

const [command, options = "{}"] = process.argv.slice(2);
await serveActions(
  streamActions(await open(command, JSON.parse(options))),
  (result) => process.stdout.write(`reply ${JSON.stringify(result)}\n`),
);
