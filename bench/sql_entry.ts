/**
 * Like `bank_entry.ts`, for the processes of `sqlite.ts`.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { serveActions, serveMember } from "./member_process.ts";
import { startSqlMember } from "./sql_balsa.ts";
import { dqliteClient } from "./sql_dqlite.ts";
import { postgresSqlClient } from "./sql_postgres.ts";

const [command, options = "{}"] = process.argv.slice(2);
const reply = (result: unknown) =>
  process.stdout.write(`reply ${JSON.stringify(result)}\n`);
if (command === "sqlMember") {
  const { library, place } = z.object({
    library: z.string(),
    place: z.object({
      id: z.int(),
      members: z.array(z.string()),
      directory: z.string(),
    }),
  }).parse(JSON.parse(options));
  await serveMember(() => startSqlMember(place, library), reply);
} else {
  const addresses = z.array(z.string()).parse(JSON.parse(options));
  const open = command === "dqliteClient" ? dqliteClient : postgresSqlClient;
  await serveActions(await open(addresses), reply);
}
