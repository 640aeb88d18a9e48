/**
 * Decides when a host looks for problems. Some begin or end while all members
 * are quiesced, such as a full disk or an expiring certificate.
 *
 * @module
 */
import type { ProblemList } from "../../contracts/problem_list.ts";
import type { Problem } from "../../contracts/problems.ts";
import type { OpenedStorage, Storage } from "../../contracts/storage.ts";
import type { Transport } from "../../contracts/transport.ts";
import type { Clock } from "../../util/clock.ts";
import { Ticker } from "../../util/timers.ts";
import { DeferredReviews } from "./deferred_reviews.ts";
import { checkDisk } from "./disk_checks.ts";

/** Milliseconds between two checks of the disk and the certificates. */
const INSPECTION_MS = 5_000;

/** What the inspections borrow from their host. */
interface InspectedHost {
  readonly clock: Clock;
  readonly storage: Storage;
  readonly transport: Pick<Transport, "credentials" | "problems">;
  readonly problems: ProblemList;
  readonly ticks: { readonly isCrowded: boolean };
  readonly turns: {
    readonly members: ReadonlyMap<number, { readonly problems: ProblemList }>;
  };
}

export class Inspections {
  readonly #host: InspectedHost;
  readonly #ticker: Ticker;
  readonly #deferred: DeferredReviews;
  #storageProblems: OpenedStorage["problems"];
  #diskProblems: readonly Problem[] = [];

  constructor(host: InspectedHost) {
    const { clock, problems, transport } = host;
    this.#host = host;
    this.#deferred = new DeferredReviews(clock);
    const onTick = () => this.#inspect();
    this.#ticker = new Ticker({ clock, tickMs: INSPECTION_MS, onTick });
    problems.add(() => transport.problems?.() ?? []);
    problems.add(() => this.#diskProblems);
  }

  /** Lists the problems that the open storage reports, from now on. */
  watchStorage(problems: NonNullable<OpenedStorage["problems"]>): void {
    this.#storageProblems = problems;
    this.#inspect();
  }

  /** Called when a member starts. */
  start(): void {
    const { storage, transport } = this.#host;
    // With nothing to inspect, the timer would only prevent hibernation.
    if (storage.space ?? this.#storageProblems ?? transport.credentials) {
      this.#ticker.start();
    }
  }

  /** Called when the last member stops. */
  stop(): void {
    this.#ticker.stop();
    this.#deferred.clear();
  }

  /** Logs the problems that have begun or ended, now or within a few seconds. */
  review(problems: ProblemList): void {
    if (this.#host.ticks.isCrowded) this.#deferred.add(problems);
    else problems.review();
  }

  #inspect(): void {
    this.#diskProblems = checkDisk(this.#host.storage, this.#storageProblems);
    this.#host.problems.review();
    for (const { problems } of this.#host.turns.members.values()) {
      if (!problems.isEmpty) problems.review();
    }
  }
}
