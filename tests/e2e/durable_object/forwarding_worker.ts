/** The example's group, behind a Worker that forwards public requests verbatim. */
import worker, {
  Member as Counter,
} from "../../../examples/durable_objects/worker.ts";
import type { Namespace } from "../../../src/durable_object/platform.ts";
import { counts } from "./probe.ts";

/** A request in a form that survives JSON. */
export interface Recorded {
  readonly url: string;
  readonly method: string;
  readonly headers?: Record<string, string>;
  readonly body?: number[];
}

/** The requests that the library has sent to the objects. */
const recorded: Recorded[] = [];

export class Member extends Counter {
  override async fetch(request: Request): Promise<Response> {
    const { headers, method, url } = request;
    const body = [...await request.clone().bytes()];
    const response = await super.fetch(request);
    if (!headers.has("object")) {
      recorded.push({
        url,
        method,
        headers: Object.fromEntries(headers),
        body,
      });
    }
    return response;
  }
}

export default {
  /** The header `Object` lets the sender choose any object. */
  async fetch(request: Request, env: { MEMBER: Namespace }): Promise<Response> {
    const name = request.headers.get("object");
    if (name !== null) {
      return await env.MEMBER.get(env.MEMBER.idFromName(name), {}).fetch(
        request,
      );
    }
    if (request.url.endsWith("/recorded")) return Response.json(recorded);
    if (request.url.endsWith("/counts")) return Response.json(counts);
    return await worker.fetch(request, env);
  },
};
