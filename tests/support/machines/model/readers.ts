/** Checks that the office's live queries and feed are current when they claim to be. */
import { isRaftError } from "@balsa/raft";
import type { Deployment } from "./deployment.ts";
import { eventually } from "./event_loop.ts";
import type { NewOffice } from "./office_machine.ts";
import type { Doc } from "./ranges.ts";
import { DAY_MS } from "./service.ts";

/** The part of the office that this module uses. */
interface Office {
  readonly site: Deployment<NewOffice>;
  docsOf(tenant: string): Doc[];
}

interface View {
  readonly stop: AbortController;
  /** True once the member of a local query is down or cut off. */
  isLost(): boolean;
  result?: { readonly until: Date };
  error?: unknown;
}

export class Readers {
  readonly #office: Office;
  readonly #views = new Map<string, View>();
  /** A cursor, and the secrets in the events since. */
  #mark: {
    cursor: string;
    events: string[];
    isErased: boolean;
    interruptions: number;
  } | undefined;

  constructor(office: Office) {
    this.#office = office;
  }

  follow(tenant: string): void {
    const { site } = this.#office;
    const [api, options, member] = site.reach(tenant);
    const view: View = {
      stop: new AbortController(),
      isLost: () => member !== undefined && !site.serving.includes(member),
    };
    this.#views.get(tenant)?.stop.abort();
    this.#views.set(tenant, view);
    const { signal } = view.stop;
    (async () => {
      const results = api.live.agenda(new Date(0), { ...options, signal });
      for await (const result of results) {
        site.journal.reach("live result changed", view.result !== undefined);
        const rule = "4: a live query keeps its input";
        site.journal.equal(rule, result.until, new Date(DAY_MS));
        view.result = result;
      }
    })().catch((error) => view.error = error);
  }

  async checkViews(): Promise<void> {
    const { journal } = this.#office.site;
    for (const [tenant, view] of this.#views) {
      const docs = this.#office.docsOf(tenant);
      // As JSON, because the order of properties matters.
      const expected = JSON.stringify({
        low: docs.filter(({ rank }) => rank < 5).length,
        first: docs.slice(0, 3)
          .map(({ id, labels, secret }) => ({ id, labels, secret })),
      });
      const shown = () => JSON.stringify({ ...view.result, until: undefined });
      const isOver = () => view.isLost() || Object(view.error).retryable;
      const holds = await eventually(() => isOver() || shown() === expected);
      const details = [shown(), expected, view.error];
      journal.check("4: a live query becomes current", holds, details);
      if (isOver()) this.follow(tenant);
    }
  }

  closeViews(): void {
    for (const { stop } of this.#views.values()) stop.abort();
    this.#views.clear();
  }

  noteEvent(secret: string): void {
    this.#mark?.events.push(secret);
  }

  /** After a purge or a restore, the events since the cursor must be gone. */
  noteErasure(): void {
    if (this.#mark?.events.length) this.#mark.isErased = true;
  }

  /** Reads the events since the last call. */
  async readFeed(): Promise<void> {
    const { site } = this.#office;
    const { cursor: after, events = [], interruptions, isErased } =
      this.#mark ?? {};
    const cursor = await site.query("auditor", (it) => it.cursor());
    this.#mark = {
      cursor,
      events: [],
      isErased: false,
      // A missing member may lose its history later, by installing a snapshot.
      interruptions: site.missing ? NaN : site.interruptions,
    };
    if (events.length === 0) return;
    const seen: string[] = [];
    try {
      for await (const { event } of site.reach("auditor")[0].watch({ after })) {
        site.journal.check("4: the feed has no erased event", !isErased, event);
        if (event.type !== "put") continue;
        if (seen.push(event.secret) === events.length) break;
      }
      site.journal.equal("the feed has each event once", seen, events);
      site.journal.reach("feed resumed");
    } catch (error) {
      if (!isRaftError(error, "compacted")) throw error;
      site.journal.reach("feed compacted");
      const hasCause = isErased || interruptions !== site.interruptions;
      site.journal.check("the feed keeps its history", hasCause, after);
    }
  }
}
