/**
 * Bugs in the shutdown of a server, the key-value example and the command line.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const IDEMPOTENCY = "examples/kv/idempotency.ts";
const APP_TEST = "tests/integration/examples/kv/app_test.ts";
const CLI_TEST = "tests/integration/cli/data_commands_test.ts";

export const FRONT_END_BUGS: readonly Mutant[] = [
  {
    id: "closing-server-begins-uploads",
    hazard: "–",
    what: "a server begins to read uploads that its shutdown then cuts off",
    tests: ["tests/integration/servers/drain_test.ts"],
    patches: [{
      find: `uploadWaits > 0 &&`,
      replace: `uploadWaits < 0 &&`,
    }],
  },
  {
    id: "example-forgets-recent-keys",
    hazard: "–",
    what: "a flood of keys lets a retry apply twice",
    tests: [APP_TEST],
    patches: [{
      find: `await findOldIndex(store)`,
      replace: `store.status().commitIndex`,
    }],
  },
  {
    id: "example-uses-a-young-checkpoint",
    hazard: "–",
    what: "a key is forgotten before its retention ends",
    tests: [APP_TEST],
    patches: [{
      file: IDEMPOTENCY,
      find: `return previous;`,
      replace: `return latest;`,
    }],
  },
  {
    id: "example-takes-no-checkpoint",
    hazard: "–",
    what: "a full session table refuses new keys forever",
    tests: [APP_TEST],
    patches: [{
      find: `>= CHECKPOINT_ENTRIES`,
      replace: `>= Infinity`,
    }],
  },
  {
    id: "handler-error-loses-its-data",
    hazard: "–",
    what: "an operator does not see the data of a HandlerError",
    tests: [CLI_TEST],
    patches: [{
      find: `toOptionalJson(error.data)`,
      replace: `undefined`,
    }],
  },
  {
    id: "refused-release-explained-last",
    hazard: "–",
    what: "explain lists the symptoms of a refused release before their cause",
    tests: [CLI_TEST],
    patches: [{
      file: "src/host/health/explanation.ts",
      find: `"releaseRefused",`,
      replace: ``,
    }],
  },
];
