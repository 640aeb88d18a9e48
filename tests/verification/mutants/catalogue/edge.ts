/**
 * Bugs in the client and the alarms of Durable Objects.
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
];
