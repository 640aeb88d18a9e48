/**
 * A DNS name whose answers are partial, stale, different for each server, or
 * missing.
 *
 * @module
 */
import { RaftError } from "../../../../src/contracts/errors.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { Deployment, Server } from "./deployment.ts";

/** Maximum time that a server caches an answer. */
const CACHE_MS = 3_000;
const LOOKUP_MS = 200;

/** The servers behind the name; `null` if the lookup fails. */
type Answer = readonly Server[] | null;

export class SimDns {
  readonly #deployment: Deployment;
  readonly #random: SimRandom;
  /** Share of the answers that are not the newest set. */
  readonly #wrongRate: number;
  /** All sets that the name has had, the newest last. */
  readonly #published: Answer[] = [];
  readonly #caches = new Map<Server, { answer: Answer; until: number }>();

  constructor(deployment: Deployment) {
    this.#deployment = deployment;
    this.#random = deployment.random.fork("dns");
    this.#wrongRate = this.#random.pick([0.05, 0.15, 0.4]);
  }

  publish(servers: readonly Server[]): void {
    this.#published.push([...servers]);
  }

  async resolve(server: Server): Promise<readonly string[]> {
    const { isCalm, time } = this.#deployment;
    let cached = this.#caches.get(server);
    if (cached === undefined || cached.until <= time.now) {
      const answer = isCalm ? this.#newest : this.#draw(server);
      cached = { answer, until: time.now + this.#random.below(CACHE_MS) };
      this.#caches.set(server, cached);
    }
    await this.#deployment.sleep(this.#random.below(LOOKUP_MS));
    if (cached.answer !== null) return cached.answer.map((it) => it.address);
    throw new RaftError("unreachable", "Cannot resolve the name: timed out");
  }

  get #newest(): Answer {
    return this.#published.at(-1) ?? null;
  }

  #draw(server: Server): Answer {
    const random = this.#random;
    if (!random.chance(this.#wrongRate)) return this.#newest;
    const share = random.pick([0.2, 0.6]);
    const partial = this.#deployment.servers
      .filter((it) => it === server || random.chance(share));
    return random.pick([null, partial, random.pick(this.#published)]);
  }
}
