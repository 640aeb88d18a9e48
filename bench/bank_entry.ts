/**
 * Like `entry.ts`, for the processes of `postgres.ts`. It is separate so that no
 * other benchmark downloads the Postgres driver.
 *
 * @module
 */
import process from "node:process";
import * as z from "zod";
import { balsaClient, startBankMember } from "./bank_balsa.ts";
import { postgresClient } from "./bank_postgres.ts";
import { serveActions, serveMember } from "./member_process.ts";

const [command, options = "{}"] = process.argv.slice(2);
const reply = (result: unknown) =>
  process.stdout.write(`reply ${JSON.stringify(result)}\n`);
if (command === "bankMember") {
  const { place } = z.object({
    place: z.object({
      id: z.int(),
      members: z.array(z.string()),
      directory: z.string(),
    }),
  }).parse(JSON.parse(options));
  await serveMember(() => startBankMember(place), reply);
} else {
  const urls = z.array(z.string()).parse(JSON.parse(options));
  const open = command === "postgresClient" ? postgresClient : balsaClient;
  await serveActions(open(urls), reply);
}
