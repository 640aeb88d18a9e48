/**
 * Like `entry.ts`, for the members of `distant.ts`. It is separate so that the
 * other benchmarks do not load SQLite.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { startDistantDatabase, startDistantStore } from "./distant_member.ts";
import { serveMember } from "./member_process.ts";

const [command, options = "{}"] = process.argv.slice(2);
const { place } = z.object({
  place: z.object({
    id: z.int(),
    members: z.array(z.string()),
    directory: z.string(),
    tcp: z.object({ listen: z.string() }),
  }),
}).parse(JSON.parse(options));
const start = command === "distantStore"
  ? startDistantStore
  : startDistantDatabase;
await serveMember(
  () => start(place),
  (result) => process.stdout.write(`reply ${JSON.stringify(result)}\n`),
);
