/**
 * Bugs in client sessions.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const RUNNER = "src/rsm/machine_runner.ts";
const TABLE = "src/rsm/sessions.ts";
const FORGOTTEN = "src/rsm/forgotten_clients.ts";

/** Bugs in the session table and its limits. */
const TABLE_MUTANTS: readonly Mutant[] = [
  {
    id: "retry-applied-again",
    hazard: "H102, §6.3",
    what: "a retried command is applied a second time",
    patches: [{
      file: TABLE,
      find: `if (slot !== undefined && known.sequences[at] === sequence) {`,
      replace: `if (slot !== undefined && known.sequences[at] === -1) {`,
    }],
  },
  {
    id: "retry-answered-by-the-newest",
    hazard: "H105",
    what: "a retry is matched with the client's newest command, not its own",
    patches: [{
      file: TABLE,
      find: `const slot = known.slots[at];`,
      replace: `const slot = known.slots.at(-1);`,
    }],
  },
  {
    id: "expiry-by-local-count",
    hazard: "H103",
    what: "the limit of stored clients depends on a member's own snapshots",
    patches: [{
      file: TABLE,
      find:
        `const { maxClients, maxForgottenClients, maxResults, maxRetiredClients } =
      this.#limits;`,
      replace:
        `const { maxForgottenClients, maxResults, maxRetiredClients } = this.#limits;
    const maxClients = this.#limits.maxClients - this.#generation % 2;`,
    }],
  },
  {
    id: "eviction-by-arrival",
    hazard: "H106",
    what: "the client that was added first retires, even if it is active",
    patches: [{
      file: TABLE,
      find: `      this.#clients.delete(client);
      this.#clients.set(client, known);`,
      replace: ``,
    }],
  },
  {
    id: "retired-client-unknown",
    hazard: "H103, H102",
    what:
      "a retired client counts as new, so its old commands are applied again",
    patches: [{
      file: TABLE,
      find: `const floor = known?.floor ?? this.#retired.get(client);`,
      replace: `const floor = known?.floor;`,
    }],
  },
  {
    id: "dropped-result-forgotten",
    hazard: "H106, H102",
    what: "a command is applied again after its result was deleted",
    patches: [{
      file: TABLE,
      find: `session.floor = session.sequences.shift() ?? session.floor;`,
      replace: `session.sequences.shift();`,
    }],
  },
  {
    id: "retirement-forgets-the-last",
    hazard: "H102",
    what: "the last commands of a client are applied again after it retires",
    patches: [{
      file: TABLE,
      find:
        `this.#retired.set(oldest.client, oldest.sequences.at(-1) ?? oldest.floor);`,
      replace: `this.#retired.set(oldest.client, oldest.floor);`,
    }],
  },
  {
    id: "reused-sequence-answered",
    hazard: "H102, H105",
    what: "a command gets the result of another command with the same sequence",
    patches: [{
      file: TABLE,
      find: `return slot.digest === digest && `,
      replace: `return slot.digest !== undefined || `,
    }],
  },
  {
    id: "forgotten-client-begins-anew",
    hazard: "H102, H103",
    what: "old commands of a forgotten client are applied again",
    patches: [{
      file: TABLE,
      find: `this.#forgotten?.add(client, maxForgottenClients);`,
      replace: ``,
    }],
  },
  {
    id: "forgotten-beginning-goes-back",
    hazard: "H102, H103",
    what: "the stored highest start index of forgotten clients can decrease",
    patches: [{
      file: FORGOTTEN,
      find: `this.#latestStart = Math.max(this.#latestStart, start);`,
      replace: `this.#latestStart = start;`,
    }],
  },
];

/** Sessions after a snapshot or a replay of the log. */
const RESTORE_MUTANTS: readonly Mutant[] = [
  {
    id: "sessions-not-in-snapshots",
    hazard: "H70",
    what: "a snapshot does not contain the active clients",
    patches: [{
      file: TABLE,
      find: `clients: Array.from(this.#clients.values()),`,
      replace: `clients: [],`,
    }],
  },
  {
    id: "retired-not-in-snapshots",
    hazard: "H70, H103",
    what: "a snapshot does not contain the retired clients",
    patches: [{
      file: TABLE,
      find: `retired: Array.from(this.#retired),`,
      replace: `retired: [],`,
    }],
  },
  {
    id: "forgotten-not-in-snapshots",
    hazard: "H70, H103",
    what: "a snapshot does not contain the forgotten clients",
    patches: [{
      file: TABLE,
      find: `forgotten: this.#forgotten?.capture(),`,
      replace:
        `forgotten: this.#forgotten && new ForgottenClients().capture(),`,
    }],
  },
  {
    id: "sessions-of-before-the-snapshot",
    hazard: "H67, H70",
    what:
      "an installed snapshot replaces the machine's state, not the sessions",
    patches: [{
      file: RUNNER,
      find: `this.#sessions = restored.sessions;`,
      replace:
        `if (this.#appliedIndex === 0) this.#sessions = restored.sessions;`,
    }],
  },
  {
    id: "replay-without-sessions",
    hazard: "H57, H70",
    what: "a log replay for a machine with its own disk skips the sessions",
    patches: [{
      file: RUNNER,
      find: `const step = session === undefined
        ? APPLY_STEP`,
      replace: `const step = session === undefined || held
        ? APPLY_STEP`,
    }],
  },
  {
    id: "durable-machine-fed-again",
    hazard: "H57",
    what: "a machine with its own disk gets old entries again after a restart",
    patches: [{
      file: RUNNER,
      find: `const held = entry.index <= (this.#machine.appliedIndex ?? 0);`,
      replace: `const held = entry.index <= 0;`,
    }],
  },
];

/** All mutants of this file. */
export const SESSIONS: readonly Mutant[] = [
  ...TABLE_MUTANTS,
  ...RESTORE_MUTANTS,
];
