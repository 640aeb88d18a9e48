import { useCounter } from "../../support/rpc/story.ts";

/** The configuration binds this class, but the Worker is stateless. */
export class Member {}

export default {
  async fetch(_: Request, env: { URL: string }): Promise<Response> {
    return Response.json(await useCounter(env.URL));
  },
};
