// The settings that the servers and the witness share.
import { type ListedMember, splitList } from "@balsa/raft";
import * as z from "zod";

const ENV = z.object({
  RAFT_SECRET: z.string(),
  SERVERS: z.string(),
  WITNESS: z.string(),
});

export function clusterOf(
  env: object,
): { secret: string; members: (string | ListedMember)[] } {
  const { RAFT_SECRET, SERVERS, WITNESS } = ENV.parse(env);
  return {
    secret: RAFT_SECRET,
    members: [...splitList(SERVERS), { address: WITNESS, role: "witness" }],
  };
}
