/** Reaches the current objects as a Worker of 0.1.0 would, without the client. */
import { Member as Counter } from "../../../examples/durable_objects/worker.ts";
import type {
  Namespace,
  ObjectState,
} from "../../../src/durable_object/platform.ts";

export class Member extends Counter {
  readonly #storage: ObjectState["storage"];

  constructor(state: ObjectState, env: object) {
    super(state, env);
    this.#storage = state.storage;
  }

  stored(key: string): Promise<unknown> {
    return this.#storage.get(key);
  }
}

export default {
  /** Turns `/NAME/PATH` into an RPC to the object with this name. */
  async fetch(request: Request, env: { MEMBER: Namespace }): Promise<Response> {
    const [, name = "", path = ""] = new URL(request.url).pathname.split("/");
    const stub = Object(env.MEMBER.get(env.MEMBER.idFromName(name), {}));
    switch (path) {
      case "stored":
        return Response.json(await stub.stored(await request.json()));
      case "registry":
        return Response.json(await stub.balsaRegister());
      default:
        return new Response(await stub.balsaCall(await request.bytes()));
    }
  },
};
