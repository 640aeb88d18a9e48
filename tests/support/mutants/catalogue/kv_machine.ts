/**
 * Bugs in the key-value machine.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const KV_MACHINE_BUGS: readonly Mutant[] = [
  {
    id: "kv-expires-a-renewed-lease",
    hazard: "–",
    what: "an expiry ends a lease that was renewed after it was proposed",
    tests: ["tests/integration/machines/kv/leases_test.ts"],
    patches: [{
      find: `renewals !== found.renewals`,
      replace: `renewals > found.renewals`,
    }],
  },
  {
    id: "kv-resolves-a-refused-write",
    hazard: "–",
    what: "a write that finds no room resolves",
    tests: ["tests/unit/machines/kv/full_store_test.ts"],
    patches: [{
      find: `if (result?.type === "full") {`,
      replace: `if (false) {`,
    }],
  },
  {
    id: "kv-key-stays-with-its-old-lease",
    hazard: "–",
    what: "the end of a lease deletes a key that no longer belongs to it",
    tests: ["tests/integration/machines/kv/model_test.ts"],
    patches: [{
      find: `source?.splice(bisect(source, isBefore), 1);`,
      replace: `if (to === 0) source?.splice(bisect(source, isBefore), 1);`,
    }],
  },
  {
    id: "kv-snapshot-loses-fencing-tokens",
    hazard: "–",
    what: "locks have the token 0 after a snapshot is restored",
    tests: [
      "tests/unit/machines/kv/snapshot_test.ts",
      "tests/integration/machines/kv/leases_test.ts",
    ],
    patches: [{
      find: `leases.enqueue(name, owner, lease).token = token;`,
      replace: `leases.enqueue(name, owner, lease);`,
    }],
  },
  {
    id: "kv-capture-shares-the-history",
    hazard: "–",
    what: "a snapshot contains changes that were applied after its index",
    tests: ["tests/unit/machines/kv/snapshot_test.ts"],
    patches: [{
      find: `this.#changes.slice();`,
      replace: `this.#changes;`,
    }],
  },
  {
    id: "kv-nested-txn-is-unchecked",
    hazard: "–",
    what: "the writes of a nested transaction are never refused",
    tests: ["tests/integration/machines/kv/txn_test.ts"],
    patches: [{
      find: `flatten(step, all);`,
      replace: `flatten(step);`,
    }],
  },
];
