// A counter that Durable Objects in three regions replicate. POST adds one.
import { defineMachine } from "@balsa/raft";
import { durableGroup } from "@balsa/raft/durable-object";
import * as z from "zod/mini";

const counter = durableGroup({
  binding: "MEMBER",
  members: ["weur", "enam", "wnam"],
  machine: defineMachine({
    state: { total: 0 },
    commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
    queries: { total: (state) => state.total },
  }),
});
export class Member extends counter.Member {}

export default {
  async fetch(request: Request, env: object): Promise<Response> {
    if (new URL(request.url).search) {
      return new Response("Expected no query parameters\n", { status: 400 });
    }
    const { commands, queries } = counter.connect(env);
    const total = request.method === "POST" ? commands.add(1) : queries.total();
    const headers = { "cache-control": "no-store" };
    return Response.json(await total, { headers });
  },
};
