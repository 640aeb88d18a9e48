/** A member with the default quota, for `cases.ts`. */
import process from "node:process";
import * as z from "zod";
import { defineMachine, Table } from "../../../../mod.ts";
import { isRaftError } from "../../../../src/contracts/errors.ts";
import { RESERVE } from "../../../../src/contracts/machine_internals.ts";
import { defaultQuota } from "../../../../src/host/limits/state_memory.ts";
import { startMember } from "../../../../src/member/mod.ts";
import { readMemoryLimits } from "../../../../src/util/memory_limits.ts";
import { serveCalls } from "../../../support/e2e/rpc.ts";

const BATCH = z.object({
  from: z.int(),
  count: z.int(),
  rowBytes: z.int(),
  fill: z.int(),
});

export type Batch = z.infer<typeof BATCH>;

const newStore = defineMachine({
  state: { rows: new Table<number, Uint8Array>() },
  commands: {
    put: {
      input: BATCH,
      run({ rows }, { count, fill, from, rowBytes }) {
        for (let at = from; at < from + count; at++) {
          // Scattered keys leave the most free space in the pages.
          const key = Math.imul(at, 0x9e3779b1) >>> 0;
          rows.set(key, new Uint8Array(rowBytes).fill(fill));
        }
      },
    },
    clear: { run: ({ rows }) => rows.clear() },
  },
  queries: { size: ({ rows }) => rows.size },
});

const member = await startMember({
  ...JSON.parse(process.argv[2] ?? "") as { id: number; members: string[] },
  secret: "a secret that only the members of this test know",
  machine: newStore(),
  // A member that has missed a snapshot's entries must install it.
  snapshots: { trailing: 0 },
  // Three members and their collectors may share one busy core.
  tuning: { electionTicks: 60 },
  limits: {
    // Lets inserts fill the reserve too, which the memory must also hold.
    maxStateBytes: Math.ceil(
      defaultQuota(readMemoryLimits(), 1) * (1 + RESERVE),
    ),
    timeoutMs: 120_000,
  },
});

let installCount = 0;
void (async () => {
  for await (const event of member.events()) {
    if (event.type === "snapshot" && event.kind === "installed") installCount++;
  }
})();

const API = {
  /** Returns false if the store is full. */
  put: (batch: Batch) =>
    member.commands.put(batch).then(() => true, (error) => {
      if (isRaftError(error, "storeFull")) return false;
      throw error;
    }),
  clear: () => member.commands.clear(),
  size: () => member.queries.size(),
  snapshot: () => member.snapshot(),
  report: () => ({
    ...member.status(),
    installCount,
    problems: member.problems().map(({ code }) => code),
    peakBytes: process.resourceUsage().maxRSS * 1_024,
  }),
};

export type Api = typeof API;

await serveCalls((name, [input]) => API[name as keyof Api](input as Batch));
await member.stop();
