/** Deploys and rolls back releases of the office, one member at a time. */
import { present } from "../../present.ts";
import { type Deployment, IDS, QUOTA } from "./deployment.ts";
import { eventually } from "./event_loop.ts";
import type { Job, Jobs } from "./jobs.ts";
import {
  canRun,
  defineOffice,
  type Feature,
  FEATURES,
  migrateEntry,
  type NewOffice,
  type Release,
} from "./office_machine.ts";
import type { Entry } from "./ranges.ts";
import { predictFit, type Prediction, type Reading } from "./quota.ts";

/** The part of the office that this module uses. */
interface Office {
  readonly site: Deployment<NewOffice>;
  readonly jobs: Jobs;
  readonly model: {
    docs: Entry[];
    jobs: Map<number, Job>;
    migrations: number;
    replaced: string;
  };
}

const TAKE_ROOM: readonly Feature[] = ["field", "index", "uniqueIndex"];

export class Releases {
  readonly #office: Office;
  /** The release that all members last had. */
  #current: NewOffice;
  #previous: NewOffice | undefined;
  /** The release that only some members have yet. */
  #next: NewOffice | undefined;

  constructor(office: Office) {
    this.#office = office;
    this.#current = present(office.site.releases.get(1));
    office.site.recover = (ids, restart) => this.#recover(ids, restart);
  }

  /** As the guide to upgrades asks, nothing schedules a name that is being removed. */
  isRetiring(name: string): boolean {
    return this.#next !== undefined && !canRun(this.#next.has, name);
  }

  /** Begins a rollout that adds or removes each of `changes`. */
  async change(changes: readonly Feature[]): Promise<void> {
    await this.complete();
    const { has, version } = this.#current;
    const features = FEATURES.filter((it) => has(it) !== changes.includes(it));
    const isRollback =
      describeDemands({ version, features }) === this.#office.model.replaced;
    if (!await this.#begin({ version, features })) return;
    for (const it of changes) {
      this.#office.site.journal.count(`${it} ${has(it) ? "removed" : "added"}`);
    }
    if (!isRollback) return;
    // The release that a rollback undoes must pass the check again.
    await this.complete();
    this.#previous = undefined;
  }

  /** Deploys the next version, and calls `meanwhile` between the members. */
  async migrate(meanwhile: (isLast: boolean) => Promise<void>): Promise<void> {
    await this.complete();
    const { model, site } = this.#office;
    const { features, version } = this.#current;
    if (!await this.#begin({ version: version + 1, features })) return;
    // Without an old voter, the group would switch and leave the others outdated.
    site.ambush &&= { ...site.ambush, target: 1 };
    await meanwhile(false);
    await this.proceed();
    if (this.#next === undefined) return;
    await meanwhile(true);
    site.journal.reach(site.isFull ? "migration in a full store" : "migration");
    await site.heal();
    const prediction = this.#predict(this.#next, this.#readLatest());
    const { oldest } = site.status.versions ?? {};
    await this.complete();
    if (this.#current.version === version) return;
    const isRewritten = () => site.status.versions?.oldest === version + 1;
    if (prediction.fits && oldest === version) {
      const rule = "1: a migration that fits finishes";
      site.journal.check(rule, await eventually(isRewritten), prediction);
    }
    model.docs = model.docs.map(migrateEntry);
    model.migrations++;
    this.#previous = undefined;
  }

  async deployFix(): Promise<void> {
    await this.complete();
    const { has, version } = this.#current;
    // The store may be full, so the fix adds no data.
    const features = FEATURES.filter((it) =>
      has(it) || it !== "table" && !TAKE_ROOM.includes(it)
    );
    await this.#begin({ version, features, isLenient: true });
    await this.complete();
  }

  /** Upgrades the first member, and rolls it back if it refuses the release. */
  async #begin(release: Release): Promise<boolean> {
    const { model, site } = this.#office;
    const [old, next] = [this.#current, defineOffice(release)];
    site.journal.note("  release", release);
    const problem = await this.#install(1, next);
    const data = ["table", "field"] as const;
    const seemsRenamed = data.some((it) => !next.has(it)) &&
      data.some((it) => !old.has(it) && next.has(it));
    if (problem === undefined) {
      this.#next = next;
      // The first row in the dropped table would rightly refuse it halfway.
      if (seemsRenamed) await this.complete();
      return true;
    }
    const strandsJobs = [...model.jobs.values()]
      .some(({ name }) => !canRun(next.has, name));
    const rule = "1: a release is refused only for its own faults";
    site.journal.check(
      rule,
      exceedsQuota(problem) || seemsRenamed || strandsJobs,
      problem,
    );
    site.journal.reach("release refused");
    await this.#require(1, old);
    return false;
  }

  #read(id: number): Reading {
    const { cluster, releases } = this.#office.site;
    const bytes = cluster.member(id).status().stateBytes ?? 0;
    return { bytes, release: present(releases.get(id)) };
  }

  /** Reads the member that has applied the most. */
  #readLatest(): Reading {
    return this.#read(this.#office.site.status.id);
  }

  #predict(next: NewOffice, ...readings: Reading[]): Prediction {
    const { model, site } = this.#office;
    const { oldest = 0 } = site.status.versions ?? {};
    const isPaused = oldest < this.#current.version;
    return predictFit(model.docs, [this.#current, next], readings, isPaused);
  }

  /**
   * Waits for a member's release check, and compares its result with the model.
   *
   * @param before The state before the member restarted.
   * @returns The reason if the member refuses its release.
   */
  async #awaitCheck(id: number, before: Reading): Promise<string | undefined> {
    const { model, site, site: { journal } } = this.#office;
    const member = site.cluster.member(id);
    const versions = () => member.status().versions;
    const hasResult = () => member.status().ready || !!versions()?.problem;
    if (!await eventually(hasResult)) {
      throw new Error(`A member stays unready: ${member.explain().reasons}`);
    }
    const { problem, stored = 0 } = versions() ?? {};
    const next = present(site.releases.get(id));
    const isRefused = exceedsQuota(problem);
    if (problem !== undefined && !isRefused) return problem;
    const prediction = this.#predict(next, before, this.#read(id));
    const { final, fits, growth, peak } = prediction;
    const details = { id, problem, ...prediction };
    journal.check(
      "1: a release that fits passes",
      !fits || !isRefused,
      details,
    );
    // A release that has led, or that the current one has replaced, needs no room.
    const isUntried = next.version > stored ||
      this.#next === undefined && next !== this.#current &&
        describeDemands(next) !== model.replaced;
    journal.check(
      "1: a release that does not fit is refused",
      fits !== false || isRefused || !isUntried,
      details,
    );
    journal.reach("release refused for its size", isRefused);
    journal.reach("release refused for its peak", isRefused && final < QUOTA);
    const isSmall = fits === true && growth > 0 && peak > QUOTA;
    journal.reach("small release in a full store", isSmall && isUntried);
    return problem;
  }

  /** A member checks its release again, and is rolled back if that no longer fits. */
  async #recover(
    ids: readonly number[],
    restart: () => Promise<unknown>,
  ): Promise<void> {
    const { jobs, site, site: { journal } } = this.#office;
    const next = this.#next;
    const upgraded = ids.filter((id) => site.releases.get(id) === next);
    const before = this.#readLatest();
    await restart();
    if (next === undefined || upgraded.length === 0) return;
    const { growth, peak } = this.#predict(next, before);
    const isTight = growth > 0 && peak > 0.9 * QUOTA;
    journal.reach("restart during a tight rollout", isTight);
    for (const id of upgraded) {
      const problem = await this.#awaitCheck(id, before);
      if (problem === undefined) continue;
      if (!exceedsQuota(problem)) {
        throw new Error(`A running release is refused: ${problem}`);
      }
      journal.reach("release refused after a restart");
      jobs.noteReleases();
      await site.restart(id, this.#current);
      jobs.noteReleases();
    }
  }

  /** Returns the reason if the member refuses the release. */
  async #install(id: number, release: NewOffice): Promise<string | undefined> {
    const { jobs, site } = this.#office;
    await site.heal();
    const before = this.#readLatest();
    jobs.noteReleases();
    await site.restart(id, release);
    jobs.noteReleases();
    return await this.#awaitCheck(id, before);
  }

  async #require(id: number, release: NewOffice): Promise<void> {
    const problem = await this.#install(id, release);
    if (problem) throw new Error(`A running release is refused: ${problem}`);
  }

  /** Upgrades one more member, or abandons a rollout that no longer fits. */
  async proceed(): Promise<void> {
    const { model, site } = this.#office;
    const next = this.#next;
    if (next === undefined) return;
    // This may roll a member back.
    await site.heal();
    const [id, ...rest] = IDS.filter((id) => site.releases.get(id) !== next);
    const problem = await this.#install(present(id), next);
    const isReady = () => site.cluster.member(present(id)).status().ready;
    if (problem !== undefined) {
      if (next === this.#previous || !exceedsQuota(problem)) {
        throw new Error(`A running release is refused: ${problem}`);
      }
      if (rest.length > 0) return await this.rollBack();
      // No old member is left, so one that has passed takes over.
      if (!await eventually(isReady)) {
        throw new Error(`A refusal stays: ${problem}`);
      }
    }
    if (rest.length > 0) return;
    const replaced = describeDemands(this.#current);
    if (replaced !== describeDemands(next)) model.replaced = replaced;
    [this.#previous, this.#current] = [this.#current, next];
    this.#next = undefined;
    await site.advance(0);
  }

  async complete(): Promise<void> {
    await this.#office.site.heal();
    while (this.#next !== undefined) await this.proceed();
  }

  /** Abandons the rollout, or else undoes the last one. Neither may be refused. */
  async rollBack(): Promise<void> {
    const isAbandoned = this.#next !== undefined;
    this.#next = isAbandoned ? this.#current : this.#previous;
    if (this.#next === undefined) return;
    await this.complete();
    this.#previous = undefined;
    const { journal } = this.#office.site;
    journal.reach(isAbandoned ? "rollout abandoned" : "rollback");
  }
}

function exceedsQuota(problem: string | undefined): boolean {
  return problem?.includes("would grow") === true;
}

/** Queries and events demand nothing of the stored data. */
function describeDemands({ features, version }: Release): string {
  return `${version} ${
    features.filter((it) => it !== "query" && it !== "event")
  }`;
}
