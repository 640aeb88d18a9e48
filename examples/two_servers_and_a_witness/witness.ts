// The third site: a Durable Object that votes, and hibernates while nobody writes.
import { durableWitness } from "@balsa/raft/durable-object";
import { clusterOf } from "./cluster.ts";

const witness = durableWitness(clusterOf);
export class Member extends witness.Member {}
export default { fetch: witness.fetch };
