/**
 * Bugs in remote calls, and in the alarms of Durable Objects.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const EDGE_BUGS: readonly Mutant[] = [
  {
    id: "edge-retry-is-a-new-command",
    hazard: "§6.3",
    what: "each attempt of a write has a session of its own",
    tests: ["tests/unit/edge/simulation_test.ts"],
    patches: [{
      file: "src/rpc/calls.ts",
      find: `member.session(call.client)`,
      replace: `member.session()`,
    }],
  },
  {
    id: "edge-forgets-unknown-outcome",
    hazard: "§6.3",
    what: "a refused retry hides an attempt that may have committed",
    tests: ["tests/unit/edge/worker_test.ts"],
    patches: [{
      file: "src/rpc/failover.ts",
      find: `outcome !== "unknown" && isWrite(operation)`,
      replace: `isWrite(operation)`,
    }],
  },
  {
    id: "edge-sets-no-alarm",
    hazard: "H107",
    what: "an object hibernates without an alarm for its timers",
    patches: [{
      file: "src/edge/alarm.ts",
      find: `isLate || isEarly`,
      replace: `isEarly`,
    }],
  },
  {
    id: "edge-keeps-its-alarm",
    hazard: "H107",
    what: "an object keeps waking although its machine has no work",
    patches: [{
      file: "src/edge/alarm.ts",
      find: `isLate || isEarly && !isProvisional`,
      replace: `isLate`,
    }],
  },
  {
    id: "rpc-shares-nonces",
    hazard: "§6.3",
    what: "two callers with the same nonce share a session",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      file: "src/rpc/server.ts",
      find: `[command.caller, once.nonce]`,
      replace: `[once.nonce]`,
    }],
  },
  {
    id: "rpc-trusts-one-copy",
    hazard: "H104",
    what: "one copy of a repeated request vouches for all",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      file: "src/rpc/http_client.ts",
      find: `NO_COPY_APPLIED.has(code) && error?.outcome`,
      replace: `error?.outcome`,
    }],
  },
  {
    id: "rpc-feed-forgets-its-start",
    hazard: "§6.4",
    what: "a feed that fails before its first event skips events",
    tests: ["tests/integration/rpc/rpc_test.ts"],
    patches: [{
      file: "src/rpc/http_client.ts",
      find: `after = id ?? after;`,
      replace: `if (event === undefined) after = id;`,
    }],
  },
  {
    id: "rpc-reads-stale",
    hazard: "§6.4",
    what: "a remote query is not linearizable by default",
    tests: ["tests/integration/simulator/runs/remote_client_test.ts"],
    patches: [{
      file: "src/rpc/server.ts",
      find: `const { consistency, once } = fields;`,
      replace: `const { consistency = "stale", once } = fields;`,
    }],
  },
  {
    id: "rpc-renews-anchor",
    hazard: "H104",
    what: "a late copy of a forgotten call runs again",
    tests: ["tests/integration/simulator/runs/remote_client_test.ts"],
    patches: [{
      file: "src/rpc/server.ts",
      find: `afterIndex: once.afterIndex`,
      replace:
        `afterIndex: Math.max(once.afterIndex, this.#context.core.commitIndex)`,
    }],
  },
  {
    id: "rpc-denies-unanswered-call",
    hazard: "H104",
    what: "a call whose response is lost fails with notAppended",
    tests: ["tests/integration/simulator/runs/remote_client_test.ts"],
    patches: [{
      file: "src/rpc/http_client.ts",
      find: `path, signal, fields)`,
      replace:
        `path, signal, fields).catch(() => new Response(null, { status: 403 }))`,
    }],
  },
];
