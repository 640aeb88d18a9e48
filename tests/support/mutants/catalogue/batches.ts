/**
 * Bugs in the batches of `member.commands`, and in the leader's staged writes.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const BATCHES = "src/host/defined/batches.ts";
const tests = ["tests/integration/simulator/runs/batches_test.ts"];

/** All mutants of this file. */
export const BATCH_BUGS: readonly Mutant[] = [
  {
    id: "batch-shares-an-id",
    hazard: "–",
    what: "the calls of a batch get the same ctx.id",
    tests,
    patches: [{
      find: `place.id + finished.length`,
      replace: `place.id`,
    }],
  },
  {
    id: "batch-ids-overlap",
    hazard: "–",
    what: "the ids of a batch reach into those of the next entry",
    tests,
    patches: [{
      file: "src/machines/define/leader/fork.ts",
      find: `index * MAX_BATCH_CALLS`,
      replace: `index`,
    }],
  },
  {
    id: "batch-never-chained",
    hazard: "–",
    what: "a batch runs although its predecessor has not",
    tests,
    patches: [{
      find: `isChained: this.#inFlight.length > 0`,
      replace: `isChained: false`,
    }],
  },
  {
    id: "cut-batch-continues-chain",
    hazard: "–",
    what: "the next batch overtakes the calls that were cut",
    tests,
    patches: [{
      find: `finished.length === calls.length`,
      replace: `finished.length > 0`,
    }],
  },
  {
    id: "withdrawn-batch-runs-late",
    hazard: "H147",
    what: "the late copy of a withdrawn batch runs after its successors",
    tests: ["tests/unit/machines/define/leader/batches_test.ts"],
    patches: [{
      find: `sequence >= (latest?.sequence ?? sequence)`,
      replace: `true`,
    }],
  },
  {
    id: "cut-call-stays-staged",
    hazard: "–",
    what: "the leader keeps the writes of a call that did not fit",
    tests: ["tests/integration/machines/define/leader/batch_size_test.ts"],
    patches: [{
      find: `bytes += effect.bytes;`,
      replace: `bytes += effect.bytes;
      this.#state.stage(effect.writes);`,
    }],
  },
  {
    id: "batch-load-ignored",
    hazard: "–",
    what: "batches grow until the leader cuts one",
    tests: ["tests/integration/machines/define/leader/batch_size_test.ts"],
    patches: [{
      find: `completed(length, load)`,
      replace: `completed(length, 0)`,
    }],
  },
  {
    id: "batches-stay-small",
    hazard: "–",
    what: "batches stay small long after the calls have become cheap",
    tests: ["tests/integration/machines/define/leader/batch_size_test.ts"],
    patches: [{ find: `DECAY = 7 / 8`, replace: `DECAY = 1` }],
  },
  {
    id: "returned-calls-unsorted",
    hazard: "–",
    what: "calls are resent in the order in which their batches returned",
    tests: ["tests/unit/machines/define/leader/batches_test.ts"],
    patches: [{
      file: BATCHES,
      find: `a.number - b.number`,
      replace: `0`,
    }],
  },
  {
    id: "returned-calls-go-last",
    hazard: "–",
    what: "newer calls overtake those that are resent",
    tests: ["tests/unit/machines/define/leader/batches_test.ts"],
    patches: [{
      find: `this.#returned.concat(this.#queue)`,
      replace: `this.#queue.concat(this.#returned)`,
    }],
  },
  {
    id: "stop-ignores-batched-calls",
    hazard: "–",
    what: "stop() rejects the calls that wait for their batch",
    tests,
    patches: [{
      find: `this.proposals.pendingCount + this.batches.pendingCount`,
      replace: `this.proposals.pendingCount`,
    }],
  },
  {
    id: "expired-call-stays-in-batch",
    hazard: "H104",
    what: "a call that failed with notAppended is sent with its batch",
    tests: ["tests/unit/machines/define/leader/batches_test.ts"],
    patches: [{
      find: `isAwaited && !proposal.isNotAppended`,
      replace: `isAwaited`,
    }],
  },
  {
    id: "batch-keeps-first-write",
    hazard: "–",
    what: "a batch's effect has the first write to a row instead of the last",
    tests,
    patches: [{
      find: `dropOverwritten(writes), events`,
      replace: `dropOverwritten(writes.reverse()).reverse(), events`,
    }],
  },
  {
    id: "batch-drops-range-delete",
    hazard: "–",
    what: "a range delete counts as a write to its first key",
    tests: ["tests/unit/machines/define/leader/batches_test.ts"],
    patches: [{
      find:
        `if (write.type === "deleteRange" || write.type === "rename") return true;
    const { table, key } = write;`,
      replace: `const { table } = write;
    const key = "key" in write ? write.key : "from" in write ? write.from : write.to;`,
    }],
  },
  {
    id: "staged-delete-is-invisible",
    hazard: "–",
    what: "the leader reads a row that an earlier call has deleted",
    tests,
    patches: [{
      find: `? write : undefined;`,
      replace: `? write : this.#base(name).get(name, key);`,
    }],
  },
  {
    id: "scan-misses-staged-rows",
    hazard: "–",
    what: "a scan on the leader misses the writes of earlier calls",
    tests,
    patches: [{
      find: `if (this.#staged.has(name)) this.#merge(name);`,
      replace: ``,
    }],
  },
  {
    id: "merged-rows-stay-staged",
    hazard: "–",
    what: "a staged row survives a later range delete",
    tests,
    patches: [{
      find: `this.#staged.delete(name);`,
      replace: ``,
    }],
  },
];
