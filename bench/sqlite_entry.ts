/**
 * Like `entry.ts`, for the processes that need `node:sqlite`.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { startDistantDatabase, startDistantStore } from "./distant_member.ts";
import { serveMember } from "./member_process.ts";
import { INSERTS, measurePlain, startSqlite } from "./sqlite_member.ts";

const [command, options = "{}"] = process.argv.slice(2);
if (command === "plainSqlite") {
  const { directory, load } = z.object({ directory: z.string(), load: INSERTS })
    .parse(JSON.parse(options));
  process.stdout.write(`result ${measurePlain(directory, load)}\n`);
} else {
  const { place, trailing } = z.object({
    place: z.object({
      id: z.int(),
      members: z.array(z.string()),
      directory: z.string(),
      tcp: z.object({ listen: z.string() }),
    }),
    trailing: z.int().optional(),
  }).parse(JSON.parse(options));
  await serveMember(
    () => {
      if (command === "distantStore") return startDistantStore(place);
      if (command === "distantDatabase") return startDistantDatabase(place);
      return startSqlite(place, trailing);
    },
    (result) => process.stdout.write(`reply ${JSON.stringify(result)}\n`),
  );
}
