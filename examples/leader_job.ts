// A job on the leader copies a price to an external system. The leader stalls
// just before a write and is deposed. When it resumes, fencing stops it from
// overwriting the newer price. Run it with `deno task example leader_job`.
import { EventEmitter, once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { defineMachine, type GroupOf, isRaftError } from "@balsa/raft";
import { startTestCluster } from "@balsa/raft/testing";
import * as z from "zod";

const newShop = defineMachine({
  state: { price: 100 },
  commands: {
    setPrice: { input: z.int(), run: (state, price) => state.price = price },
  },
  queries: { price: (state) => state.price },
});
type Shop = GroupOf<typeof newShop>;

/** Stands in for an external system, such as a row in a database. */
class Billboard extends EventEmitter {
  price: number | undefined;
  #highestTerm = 0;

  /** In a real system, the check and the write must be one atomic step. */
  write(price: number, term: number): void {
    if (term < this.#highestTerm) {
      console.log(`Billboard: rejected ${price} from term ${term}`);
      return;
    }
    this.#highestTerm = term;
    if (price === this.price) return;
    this.price = price;
    console.log(`Billboard: accepted ${price} from term ${term}`);
    this.emit("change");
  }
}

const billboard = new Billboard();
const stalled = Promise.withResolvers<Shop>();
const resumed = Promise.withResolvers<void>();
let hasStalled = false;

/** Suspends the first caller, as a long garbage collection pause would. */
async function stallOnce(shop: Shop): Promise<void> {
  if (hasStalled) return;
  hasStalled = true;
  stalled.resolve(shop);
  await resumed.promise;
}

/** The job. It uses the leader's term as its fencing token. */
async function publishPrices(shop: Shop, signal: AbortSignal, term: number) {
  while (!signal.aborted) {
    try {
      const price = await shop.queries.price(undefined, { signal });
      // Checking `signal` again would not help: a pause can follow any check.
      await stallOnce(shop);
      billboard.write(price, term);
    } catch (error) {
      if (!isRaftError(error) || !error.retryable) throw error;
    }
    await setTimeout(100, undefined, { signal });
  }
}

// Every member registers the job, and only the leader runs it.
const cluster = await startTestCluster(newShop);
const jobs = cluster.members.map((shop) =>
  shop.whileLeading((signal, term) => publishPrices(shop, signal, term))
);

const oldLeader = await stalled.promise;
console.log(`Member ${oldLeader.id} reads the price, stalls and is cut off`);
const others = cluster.members.filter(({ id }) => id !== oldLeader.id);
cluster.network.partition(
  [cluster.address(oldLeader.id)],
  others.map(({ id }) => cluster.address(id)),
);

const newLeader = await cluster.leader();
console.log(`Member ${newLeader.id} takes over and raises the price`);
await newLeader.commands.setPrice(120);
while (billboard.price !== 120) await once(billboard, "change");

console.log(`Member ${oldLeader.id} resumes and writes the stale price`);
resumed.resolve();

// Stopping a member aborts its job, but does not wait for it.
await cluster.stop();
await Promise.all(jobs);
console.log(`The billboard shows ${billboard.price}`);
