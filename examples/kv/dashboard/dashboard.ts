/**
 * Serves the dashboard: a page, and a stream with the state of the cluster.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { gzipSync } from "node:zlib";
import { findUnready } from "../http/group_routes.ts";
import { pause } from "../util/pause.ts";
import { WrongSender } from "../http/receiver.ts";
import {
  jsonResponse,
  NOT_CACHED,
  Problem,
  type Reply,
  RETRY_AFTER_SECONDS,
} from "../http/replies.ts";
import { headerOf } from "../http/request.ts";
import {
  type Call,
  type KvGroup,
  type KvStore,
  parametersOf,
} from "../http/store.ts";
import { WATCH_HEADERS } from "../http/watch.ts";
import { eventText } from "../http/watch_events.ts";
import style from "./page.css" with { type: "text" };
import template from "./page.html" with { type: "text" };
import script from "./page.js" with { type: "text" };
import { type Report, Reporter, withoutFolders } from "./report.ts";
import {
  clientAddressOf,
  describeCluster,
  mergeEvents,
  type Reports,
  sumTraffic,
} from "./view.ts";

/** Time between two updates of all pages. */
const UPDATE_MS = 1_000;
/** How long a member may take to report to another one. */
const REPORT_MS = 800;
/** Maximum number of open pages. Each of them uses a connection. */
const MAX_PAGES = 100;
/** A page that reads nothing for this number of updates is disconnected. */
const MAX_MISSED = 30;
/** Maximum number of groups on the page. */
const MAX_GROUPS = 50;
/** Smaller differences between the clocks of two members are ignored. */
const CLOCK_MS = 1_000;

/** Route of the stream. */
export const STREAM_PATH = "/dashboard/stream";
/** Route with the report of this member, for the other members. */
export const REPORT_PATH = "/dashboard/report";

/** Requests for keys, as opposed to those of operators. */
const DATA_PATH = /^\/(?:groups\/\d+\/)?(?:kv|txn|batch)(?![^/?])/;
/** A batch of reads. A batch of writes has no parameter `consistency`. */
const READ_BATCH = /\/batch\?.*\bconsistency=/;

const PAGE = template
  .replace("<style></style>", () => `<style>${style}</style>`)
  .replace("></script>", () => `>${script}</script>`);

const COMPRESSED_PAGE = new Uint8Array(gzipSync(PAGE));

const PAGE_HEADERS: Readonly<Record<string, string>> = {
  "content-type": "text/html; charset=utf-8",
  "cache-control": NOT_CACHED,
  "referrer-policy": "no-referrer",
  "x-content-type-options": "nosniff",
  // The browser runs only the script of this page, connects only to this
  // server, and never parses text as HTML.
  "content-security-policy": [
    "default-src 'none'",
    `script-src ${digestOf(script)}`,
    `style-src ${digestOf(style)}`,
    "connect-src 'self'",
    "img-src data:",
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
  ].join("; "),
};

/** The last report of a member. */
interface ReceivedReport {
  readonly report: Report;
  /** Time of the arrival by the monotonic clock, in milliseconds. */
  readonly arrivedAt: number;
  /** How far the clock of the member is behind, in milliseconds. */
  readonly behindMs: number;
}

/** An open page. */
interface Page {
  readonly call: Call;
  readonly controller: ReadableStreamDefaultController<Uint8Array>;
  /** Number of updates that were left out because the page did not read. */
  missed: number;
}

/**
 * The dashboard of one member. While pages are open, it asks all members for
 * their reports once per second, and sends the same text to all pages.
 */
export class Dashboard {
  readonly #stores: ReadonlyMap<number, KvStore>;
  readonly #reporter = new Reporter();
  readonly #pages = new Set<Page>();
  /** The last report of each member. */
  readonly #reports = new Map<number, ReceivedReport>();
  /** Members at whose HTTP address another server responds. */
  readonly #misaddressed = new Set<number>();
  #isRunning = false;
  /** The latest events, encoded for the stream. */
  #events = "";
  /** The latest state, encoded for the stream. */
  #state = "";

  /** Shows these groups. */
  constructor(stores: ReadonlyMap<number, KvStore>) {
    this.#stores = stores;
  }

  /** Starts to remember the events of the first group. */
  follow(group: KvGroup): void {
    void this.#reporter.follow(group);
  }

  /**
   * Counts a request for a key. Ignores other requests.
   *
   * @param now The time at which the request ended.
   */
  count(
    method: string,
    target: string,
    status: number,
    ms: number,
    now: number,
  ): void {
    if (!DATA_PATH.test(target)) return;
    const { reads, writes } = this.#reporter;
    const isRead = method === "GET" || method === "HEAD" ||
      READ_BATCH.test(target);
    const traffic = isRead ? reads : writes;
    traffic.add(status, ms, now);
  }

  /** `GET /` */
  page(call: Call): Response {
    parametersOf(call, []);
    const accepted = headerOf(call.request, call.env, "accept-encoding") ?? "";
    if (!/\bgzip\b/i.test(accepted)) {
      return new Response(PAGE, { headers: PAGE_HEADERS });
    }
    const headers = { ...PAGE_HEADERS, "content-encoding": "gzip" };
    return new Response(COMPRESSED_PAGE, { headers });
  }

  /** `GET /dashboard/report` */
  report({ group }: KvStore, call: Call): Reply {
    parametersOf(call, []);
    return jsonResponse(this.#report(group));
  }

  #report(group: KvGroup): Report {
    const groups = [...this.#stores.values()].map((store) => store.group);
    const number = findUnready(this.#stores);
    const reasons = this.#stores.get(number ?? 0)?.group.explain().reasons ??
      [];
    return {
      ...this.#reporter.report(group, groups),
      unready: number === undefined
        ? null
        : { group: number, reasons: reasons.map(withoutFolders) },
    };
  }

  /** `GET /dashboard/stream` */
  stream(store: KvStore, call: Call): Response {
    parametersOf(call, []);
    const options = { headers: WATCH_HEADERS };
    if (call.request.method === "HEAD") return new Response(null, options);
    if (this.#pages.size >= MAX_PAGES || store.closing.aborted) {
      throw new Problem(
        503,
        "overloaded",
        "Cannot open the dashboard: too many are open, or the member is stopping",
        { headers: { "retry-after": RETRY_AFTER_SECONDS } },
      );
    }
    let page: Page;
    const stream = new ReadableStream<Uint8Array>({
      start: (controller) => {
        // With `missed: 1`, the first update contains the whole state and all
        // events.
        page = { call, controller, missed: 1 };
        this.#pages.add(page);
        if (this.#state !== "") this.#update(page, "");
        if (!this.#isRunning) void this.#run(store);
      },
      cancel: () => {
        this.#pages.delete(page);
      },
    });
    return new Response(stream, options);
  }

  /** Updates all pages until the last one is closed or the server closes. */
  async #run(store: KvStore): Promise<void> {
    const { closing } = store;
    this.#isRunning = true;
    let failure: unknown;
    try {
      while (this.#pages.size > 0 && !closing.aborted) {
        const startedAt = performance.now();
        const events = this.#events;
        await this.#refresh(store);
        const news = events === this.#events ? "" : this.#events;
        for (const page of this.#pages) {
          if (store.isAllowed(page.call)) {
            this.#update(page, this.#state + news);
          } else this.#end(page);
        }
        await pause(startedAt + UPDATE_MS - performance.now(), closing);
      }
    } catch (error) {
      // A defect of the dashboard must not stop the member.
      failure = error;
    }
    for (const page of this.#pages) this.#end(page, failure);
    this.#isRunning = false;
    this.#state = this.#events = "";
    this.#reports.clear();
  }

  #update(page: Page, text: string): void {
    const { controller } = page;
    if ((controller.desiredSize ?? 0) > 0) {
      const content = page.missed > 0 ? this.#state + this.#events : text;
      controller.enqueue(Buffer.from(content));
      page.missed = 0;
    } else if (++page.missed > MAX_MISSED) {
      this.#end(page, new Error("Cannot update a page: it does not read"));
    }
  }

  #end(page: Page, error?: unknown): void {
    this.#pages.delete(page);
    if (error === undefined) page.controller.close();
    else page.controller.error(error);
  }

  /** Asks all members for their reports, and describes the cluster. */
  async #refresh(store: KvStore): Promise<void> {
    const own = this.#report(store.group);
    const seen = [own, ...[...this.#reports.values()].map((it) => it.report)];
    this.#misaddressed.clear();
    const responses = await Promise.all(own.members.map(async ({ id }) => {
      const address = clientAddressOf(id, seen);
      if (id === own.id || address === null) return undefined;
      return await this.#ask(store, id, address);
    }));
    const reports = this.#keep([own, ...responses]);
    const groups = [...this.#stores].map(([group, it]) => ({
      group,
      leader: it.group.status().leader,
      isFull: it.machine.isFull,
    }));
    this.#state = eventText("state", {
      id: own.id,
      at: Date.now(),
      version: store.group.status().conf.version,
      ...describeCluster(reports, own, groups, this.#misaddressed),
      writes: sumTraffic(reports, "writes"),
      reads: sumTraffic(reports, "reads"),
      // Groups without a leader come first.
      groups: groups
        .sort((a, b) => Number(a.leader !== null) - Number(b.leader !== null))
        .slice(0, MAX_GROUPS),
      groupCount: groups.length,
    });
    this.#events = eventText("events", mergeEvents(reports));
  }

  /** Stores new reports. Returns the last ones of all members. */
  #keep(responses: readonly (Report | undefined)[]): Reports {
    const arrivedAt = performance.now();
    for (const report of responses) {
      if (report === undefined) continue;
      const last = this.#reports.get(report.id)?.behindMs ?? 0;
      const now = Date.now() - report.at;
      // Ignore small changes of the difference. Otherwise, the times of events
      // would change with each report.
      const behindMs = Math.abs(now - last) > CLOCK_MS ? now : last;
      this.#reports.set(report.id, { report, arrivedAt, behindMs });
    }
    return new Map(
      [...this.#reports].map(([id, { behindMs, report, ...last }]) => [id, {
        ...report,
        ageMs: arrivedAt - last.arrivedAt,
        events: report.events.map((event) => ({
          ...event,
          at: event.at + behindMs,
        })),
      }]),
    );
  }

  /**
   * Asks a member for its report, with the token of an open page. Returns
   * `undefined` if the member does not respond in time.
   */
  async #ask(
    store: KvStore,
    id: number,
    address: string,
  ): Promise<Report | undefined> {
    const [page] = this.#pages;
    if (page === undefined) return undefined;
    const signal = AbortSignal.timeout(REPORT_MS);
    const member = { id, address, target: REPORT_PATH, signal };
    try {
      const response = await store.ask(page.call, member);
      const report: Report = await response.json();
      return report.format === 3 ? report : undefined;
    } catch (error) {
      if (error instanceof WrongSender) this.#misaddressed.add(id);
      return undefined;
    }
  }
}

function digestOf(text: string): string {
  return `'sha256-${createHash("sha256").update(text).digest("base64")}'`;
}
