/**
 * Bugs in how operators browse and repair data, and in what keeps data valid
 * across releases.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const REPAIRS: readonly Mutant[] = [
  {
    id: "read-writes-old-row",
    hazard: "–",
    what: "a command writes the old rows that it reads",
    tests: ["tests/integration/machines/define/releases/old_rows_test.ts"],
    patches: [{
      find: `? copyBytes(encodeCborBorrowed(value, Infinity))`,
      replace: `? undefined`,
    }],
  },
  {
    id: "edit-of-old-row-is-lost",
    hazard: "–",
    what: "an edit is compared with the row before its migration",
    tests: ["tests/integration/machines/define/releases/old_rows_test.ts"],
    patches: [{
      find: `bytes: unedited`,
      replace: `bytes`,
    }],
  },
  {
    id: "forecast-omits-rewrite",
    hazard: "–",
    what: "a migration may grow the rows past the quota",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `rewrite.peak + upgradeBytes`,
      replace: `upgradeBytes`,
    }],
  },
  {
    id: "forecast-omits-old-indexes",
    hazard: "–",
    what: "existing indexes count as growth",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `this.indexGrowth -= measureKeyOnly(values + key)`,
      replace: `continue`,
    }],
  },
  {
    id: "begun-migration-blocks-fix",
    hazard: "–",
    what: "a paused migration counts against the next release",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `if (begun.length > 0) {`,
      replace: `if (false) {`,
    }],
  },
  {
    id: "full-store-refuses-any-release",
    hazard: "–",
    what: "a release needs free space although it adds nothing",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `growth === 0 || isSmall || `,
      replace: ``,
    }],
  },
  {
    id: "forecast-omits-peak",
    hazard: "–",
    what: "only the final size of a rewrite is checked",
    tests: ["tests/integration/machines/define/releases/rewrite_quota_test.ts"],
    patches: [{
      find: `Math.max(this.peak, this.total)`,
      replace: `Math.max(0, this.total)`,
    }],
  },
  {
    id: "forecast-ignores-renames",
    hazard: "–",
    what: "the peak is predicted for another order of the tables",
    tests: ["tests/integration/machines/define/releases/rewrite_quota_test.ts"],
    patches: [{
      find: `rename(a) < rename(b)`,
      replace: `a < b`,
    }],
  },
  {
    id: "full-store-refuses-small-release",
    hazard: "–",
    what: "one full group stops a rollout",
    tests: ["tests/integration/machines/define/releases/rewrite_quota_test.ts"],
    patches: [{
      find: ` || isSmall`,
      replace: ``,
    }],
  },
  {
    id: "small-releases-are-unbounded",
    hazard: "–",
    what: "small releases grow the state past the reserve",
    tests: ["tests/integration/machines/define/releases/rewrite_quota_test.ts"],
    patches: [{
      find: `this.#usage.endOfReserve()`,
      replace: `Infinity`,
    }],
  },
  {
    id: "rewrite-forgets-what-it-has-spent",
    hazard: "–",
    what: "each step of a rewrite gets a new allowance",
    tests: ["tests/integration/machines/define/releases/rewrite_quota_test.ts"],
    patches: [{
      find: `encodeCbor(spent)`,
      replace: `encodeCbor(0)`,
    }],
  },
  {
    id: "forecast-is-never-repeated",
    hazard: "–",
    what: "deleted rows still count against a release",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `if (needsRescan) this.#scan = "due";`,
      replace: ``,
    }],
  },
  {
    id: "migration-reserves-no-quota",
    hazard: "–",
    what: "the groups of a host count on the same free space",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: `this.bytes + reservedBytes`,
      replace: `this.bytes`,
    }],
  },
  {
    id: "refused-member-stops-ticking",
    hazard: "–",
    what: "an idle group misses that another has freed space",
    tests: ["tests/integration/machines/define/releases/quota_check_test.ts"],
    patches: [{
      find: ` && !this.#release.needsTicks`,
      replace: ``,
    }],
  },
  {
    id: "repair-ignores-etag",
    hazard: "–",
    what: "a repair overwrites a row that has changed",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: ` || computeEtag(old) !== etag`,
      replace: ``,
    }],
  },
  {
    id: "repair-skips-migration",
    hazard: "–",
    what: "a corrected row is stored with the leader's version",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: `sortKey, row.revision, bytes`,
      replace: `sortKey, release.version, bytes`,
    }],
  },
  {
    id: "repair-is-not-validated",
    hazard: "–",
    what: "a repair stores a row that its schema refuses",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: `createRowCheck(store, release, table, maxBytes)?.(sortKey, row);`,
      replace: ``,
    }],
  },
  {
    id: "upgrade-misses-repair",
    hazard: "–",
    what: "an upgrade reads the state before a pending repair",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: `this.#withRecent(applied.fork())`,
      replace: `applied`,
    }],
  },
  {
    id: "repair-leaves-migration-waiting",
    hazard: "–",
    what: "a stuck migration keeps its backoff after a repair",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: `this.#source.retryMigration();`,
      replace: `{}`,
    }],
  },
  {
    id: "refused-release-refuses-repair",
    hazard: "–",
    what: "no row can be repaired once all members run a refused release",
    tests: ["tests/unit/machines/define/releases/repair_test.ts"],
    patches: [{
      find: ` && !isExempt`,
      replace: ``,
    }],
  },
  {
    id: "retry-forgets-attempts",
    hazard: "–",
    what: "retrying a harmful timer costs several failovers",
    tests: ["tests/unit/machines/define/leader/harmful_handlers_test.ts"],
    patches: [{
      file: "src/machines/define/timers/timers.ts",
      find: `{ ...timer, quarantines }`,
      replace: `{ ...timer, quarantines, attempts: NO_ATTEMPTS }`,
    }],
  },
  {
    id: "page-ignores-bytes",
    hazard: "–",
    what: "a page of large rows has no size limit",
    tests: ["tests/integration/cli/data_commands_test.ts"],
    patches: [{
      find: `bytes > MAX_PAGE_BYTES`,
      replace: `false`,
    }],
  },
  {
    id: "rows-need-only-read-token",
    hazard: "–",
    what: "the monitoring token can read rows",
    tests: ["tests/integration/admin/access_test.ts"],
    patches: [{
      find: `"/data/rows", guard, "operate"`,
      replace: `"/data/rows", guard, "read"`,
    }],
  },
  {
    id: "read-for-user-not-audited",
    hazard: "–",
    what: "an operator's query for a user leaves no trace",
    tests: ["tests/integration/admin/caller_test.ts"],
    patches: [{
      find: `audit(c, member, action, run, "operatorRead")`,
      replace: `run()`,
    }],
  },
  {
    id: "index-page-continues-at-row-key",
    hazard: "–",
    what: "the next page of an index starts at the key of a row",
    tests: ["tests/integration/cli/index_pages_test.ts"],
    patches: [{
      find: `last = position;`,
      replace: `last = key;`,
    }],
  },
  {
    id: "field-shape-not-in-fingerprint",
    hazard: "–",
    what: "a release that only changes a field is not checked",
    tests: ["tests/unit/machines/define/state/fields_test.ts"],
    patches: [{
      find: `["field", fields.get(name)?.constraint]`,
      replace: `["field", fields.size]`,
    }],
  },
  {
    id: "pinned-value-ignored",
    hazard: "–",
    what:
      "the leader stores its own initial value after a query has read another",
    tests: ["tests/unit/machines/define/state/fields_test.ts"],
    patches: [{
      find: `pinned ? pinned.value : `,
      replace: ``,
    }],
  },
  {
    id: "rejected-pin-adopted",
    hazard: "–",
    what: "a release reads an initial value that its schema rejects",
    tests: ["tests/unit/machines/define/state/fields_test.ts"],
    patches: [{
      find: `if (accepts(value)) `,
      replace: ``,
    }],
  },
  {
    id: "pin-depends-on-build",
    hazard: "–",
    what: "two builds of a release pin different values",
    tests: ["tests/unit/machines/define/state/fields_test.ts"],
    patches: [{
      find: `schema ? "" : idOfRelease(fingerprint(shape))`,
      replace: `idOfRelease(fingerprint(constraint))`,
    }],
  },
  {
    id: "last-pin-wins",
    hazard: "–",
    what: "a second member's initial value replaces the first",
    tests: ["tests/unit/machines/define/state/fields_test.ts"],
    patches: [{
      find: `return first ? [] :`,
      replace: `return first && !value ? [] :`,
    }],
  },
  {
    id: "edited-migration-allowed",
    hazard: "–",
    what: "a table can be added to a migration that has run",
    tests: ["tests/integration/machines/define/releases/invalid_data_test.ts"],
    patches: [{
      find: `if (added !== undefined) {`,
      replace: `if (added === "") {`,
    }],
  },
  {
    id: "rollback-forgotten-on-restart",
    hazard: "–",
    what: "invalid rows are no longer listed after a restart",
    tests: ["tests/integration/machines/define/releases/invalid_data_test.ts"],
    patches: [{
      find: `if (own === current) return wasExempt;`,
      replace: `if (own === current) return wasExempt && false;`,
    }],
  },
];
