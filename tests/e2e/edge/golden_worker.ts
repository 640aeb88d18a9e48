/** Reaches the current objects as a Worker of 0.1.0 would, without the client. */
import { Member as Counter } from "../../../examples/durable_objects/worker.ts";
import type { Namespace, ObjectState } from "../../../src/edge/platform.ts";

export class Member extends Counter {
  readonly #storage: ObjectState["storage"];

  constructor(state: ObjectState, env: object) {
    super(state, env);
    this.#storage = state.storage;
  }

  override async fetch(request: Request): Promise<Response> {
    if (!request.url.endsWith("/stored")) return await super.fetch(request);
    return Response.json(await this.#storage.get(await request.json()) ?? null);
  }
}

export default {
  /** Forwards `/NAME/PATH` to the object with this name. */
  async fetch(request: Request, env: { MEMBER: Namespace }): Promise<Response> {
    const [, name = "", path = ""] = new URL(request.url).pathname.split("/");
    return await env.MEMBER.get(env.MEMBER.idFromName(name), {}).fetch(
      `https://durable-object.invalid/${path}`,
      { method: "POST", body: await request.arrayBuffer() },
    );
  },
};
