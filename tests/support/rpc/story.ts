/** What the client must do on every runtime. It imports no server code. */
import { connect } from "../../../src/rpc/client/mod.ts";
import type { newCounter } from "./machine.ts";

export const EXPECTED = [1, 5, 3, "timeout", "items,0,count", 100_000, 1, 3];

export async function useCounter(url: string): Promise<unknown[]> {
  // Nothing listens at the first address.
  const { commands, queries, watch } = connect<typeof newCounter>([
    "http://127.0.0.1:2",
    url,
  ], { headers: { user: "ada" } });
  const { cursor: after } = await queries.at();
  const seen = [
    await commands.add(1),
    // These share a request.
    ...await Promise.all([
      commands.echo(new Date(5)).then(({ at }) => at.getTime()),
      commands.add(2, { idempotencyKey: "ключ\n" }),
      commands.fail(false).catch(({ code }) => code),
      commands.order({ items: [{ count: 0 }] })
        .catch(({ issues }) => issues[0].path.join()),
    ]),
    (await queries.page(100_000)).length,
  ];
  for await (const { event } of watch({ after })) {
    if (seen.push(event) === EXPECTED.length) break;
  }
  return seen;
}
