/**
 * Bugs in the move of a group. The scenario `moves` alone has to find them.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

const ENTRIES = "src/catalog/entries.ts";
const MOVES = "src/catalog/moves.ts";
const MOVER = "src/admin/move/mover.ts";
const RESTORE = "src/catalog/restore.ts";

const BUGS: readonly Pick<Mutant, "id" | "patches" | "what">[] = [
  {
    id: "move-is-decided-twice",
    what: "a cancellation overwrites the arrival of a group",
    patches: [{
      file: ENTRIES,
      find: `if: [{ key: ARRIVALS + id, exists: false }],`,
      replace: ``,
    }],
  },
  {
    id: "move-cancels-without-refusal",
    what: "the source serves again while the destination may still accept",
    patches: [{
      file: MOVER,
      find: `await this.#ask("decide", plan)`,
      replace: `await this.#ask("inspect", plan)`,
    }, {
      file: MOVER,
      find: `if (verdict === "arrived") {`,
      replace: `if (verdict === "awaited") return { failure };
    if (verdict === "arrived") {`,
    }, {
      file: MOVER,
      find: `if (arrival.verdict !== "restoring") return arrival;`,
      replace: `if (arrival.verdict !== "restoring") return arrival;
      if (this.#options.cancel) return { ...arrival, verdict: "awaited" };`,
    }],
  },
  {
    id: "moving-group-can-change",
    what: "the source deletes or replaces a group that is moving",
    patches: [{
      file: ENTRIES,
      find: `{ key: MOVING + name, exists: false },`,
      replace: ``,
    }, {
      file: "src/catalog/call_steps.ts",
      find: `!entry.move || entry.isCanceled) return;`,
      replace: `entry.group > 0) return;`,
    }],
  },
  {
    id: "moved-name-is-free",
    what: "a name that has moved can be used again without an override",
    patches: [{
      file: ENTRIES,
      find: `store(MOVED + hashOf(name), to),`,
      replace: ``,
    }],
  },
  {
    id: "move-copies-before-the-fence",
    what: "the destination gets a backup that misses the last writes",
    patches: [{
      file: MOVER,
      find: `await this.#retry(source, "fence", plan);`,
      replace: ``,
    }, {
      file: "src/catalog/draft_builder.ts",
      find: `section.fence !== "move" || `,
      replace: ``,
    }, {
      file: "src/catalog/local_groups.ts",
      find: `await member.fence("move");`,
      replace: `if (isCanceled) await member.fence("move");`,
    }, {
      file: "src/catalog/catalog.ts",
      find: `entry.move && !member?.status().fenced ? undefined : member`,
      replace: `member`,
    }],
  },
  {
    id: "revival-replaces-its-successor",
    what: "a second host undoes a canceled move again, and discards new writes",
    patches: [{
      file: RESTORE,
      find: `!(replace && groupOf(old) === move.group)`,
      replace: `!replace`,
    }],
  },
  {
    id: "move-accepts-any-destination",
    what:
      "the wrong cluster refuses a plan, so the source serves a second copy",
    patches: [{
      file: MOVES,
      find: `return to === this.deployment && clusterId === this.#clusterId;`,
      replace: `return true;`,
    }],
  },
  {
    id: "fence-forgets-the-sessions",
    what: "a retry of an applied command is reported as notAppended",
    patches: [{
      file: "src/rsm/machine_runner.ts",
      find: `return isNew ? "notAppended" : "unknown";`,
      replace: `return "notAppended";`,
    }],
  },
  {
    id: "client-trusts-a-late-refusal",
    what: "a command that a proxy has repeated is reported as notAppended",
    patches: [{
      file: "src/rpc/shared_request.ts",
      find: `tookMs < MIN_FENCE_MS`,
      replace: `tookMs >= 0`,
    }],
  },
];

/** All mutants of this file. */
export const MOVE_BUGS: readonly Mutant[] = BUGS.map((bug) => ({
  hazard: "H80",
  scenario: "moves",
  tests: [],
  ...bug,
}));
