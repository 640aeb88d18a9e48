/** The witness of the example, with the counts of `probe.ts` at `/counts`. */
import worker, {
  Member as Witness,
} from "../../../examples/two_servers_and_a_witness/witness.ts";
import { counts } from "./probe.ts";

export class Member extends Witness {
  constructor(...args: ConstructorParameters<typeof Witness>) {
    super(...args);
    counts.constructors++;
  }
}

export default {
  fetch: (request: Request, env: object): Response | Promise<Response> =>
    request.url.endsWith("/counts")
      ? Response.json(counts)
      : worker.fetch(request, env),
};
