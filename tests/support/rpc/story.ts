/** What the client must do on every runtime. It imports no server code. */
import { connect } from "../../../src/rpc/client.ts";
import type { newCounter } from "./machine.ts";

export const EXPECTED = [5, 1, 3, "timeout", 1, 3];

export async function useCounter(url: string): Promise<unknown[]> {
  // Nothing listens at the first address.
  const { commands, queries, watch } = connect<typeof newCounter>([
    "http://127.0.0.1:2",
    url,
  ], { headers: { user: "ada" } });
  const { cursor: after } = await queries.at();
  const seen = [
    (await commands.echo(new Date(5))).at.getTime(),
    await commands.add(1),
    await commands.add(2, { idempotencyKey: "ключ\n" }),
    await commands.fail(false).catch(({ code }) => code),
  ];
  for await (const { event } of watch({ after })) {
    if (seen.push(event) === EXPECTED.length) break;
  }
  return seen;
}
