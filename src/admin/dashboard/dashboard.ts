/**
 * The stream from which the dashboard gets the state of the cluster.
 *
 * @module
 */
import * as z from "zod";
import {
  findDatabase,
  hasTables,
  type HostView,
} from "../cluster/host_view.ts";
import type { AdminSettings } from "../options.ts";
import {
  askAll,
  type PeerOperation,
  shareOperation,
} from "../cluster/share_operation.ts";
import { NOT_CACHED, unavailable } from "../http_error.ts";
import { type Report, type Reporter, reportSchema } from "./report.ts";
import { describeAbsence } from "./health_summary.ts";
import {
  describeCluster,
  mergeEvents,
  type Reports,
  sumTraffic,
} from "./view.ts";

/** Interval between updates. */
const UPDATE_MS = 1_000;
/** Timeout for fetching another member's report. */
const REPORT_MS = 800;
/** Maximum number of open pages. Each of them uses a connection. */
export const MAX_PAGES = 100;
/** A page that reads nothing for this number of updates is disconnected. */
const MAX_MISSED = 30;
/** Clock skew below this threshold is ignored. */
const CLOCK_MS = 1_000;

const STREAM_HEADERS: Readonly<Record<string, string>> = {
  "content-type": "text/event-stream",
  // A proxy that compressed the stream would hold back the events.
  "cache-control": `${NOT_CACHED}, no-transform`,
  // nginx buffers responses by default.
  "x-accel-buffering": "no",
};

interface DashboardOptions extends Pick<AdminSettings, "title"> {
  /** True if the other members serve the page at their `clientAddress`. */
  readonly hasLinks: boolean;
}

/** The last report of a member. */
interface ReceivedReport {
  readonly report: Report;
  /** Arrival time on the monotonic clock, in milliseconds. */
  readonly arrivedAt: number;
  /** How far the clock of the member is behind, in milliseconds. */
  readonly behindMs: number;
}

/** An open page. */
interface OpenPage {
  /** Returns false once the page's token has been revoked. */
  readonly isAllowed: () => boolean;
  readonly controller: ReadableStreamDefaultController<Uint8Array>;
  /** Number of updates skipped because the page was not reading. */
  missed: number;
}

/**
 * One member's dashboard. While any page is open, it polls all members once per
 * second and broadcasts the result.
 */
export class Dashboard {
  readonly #view: HostView;
  readonly #options: DashboardOptions;
  readonly #report: PeerOperation<null, Report>;
  readonly #pages = new Set<OpenPage>();
  /** The last report of each member. */
  readonly #reports = new Map<number, ReceivedReport>();
  #isRunning = false;
  /** The latest events, encoded for the stream. */
  #events = "";
  /** The latest state, encoded for the stream. */
  #state = "";

  constructor(view: HostView, reporter: Reporter, options: DashboardOptions) {
    this.#view = view;
    this.#options = options;
    this.#report = shareOperation(view, "report", {
      input: z.null(),
      output: reportSchema,
      run: (member) => reporter.report(member),
    });
  }

  /** `GET /dashboard/stream` */
  stream(method: string, isAllowed: () => boolean): Response {
    const options = { headers: { ...STREAM_HEADERS } };
    if (method === "HEAD") return new Response(null, options);
    if (this.#pages.size >= MAX_PAGES) {
      throw unavailable(
        "overloaded",
        `Cannot open the dashboard: ${MAX_PAGES} are already open, which is the limit`,
      );
    }
    let page: OpenPage;
    const stream = new ReadableStream<Uint8Array>({
      start: (controller) => {
        // With `missed: 1`, the first update contains the whole state and all
        // events.
        page = { isAllowed, controller, missed: 1 };
        this.#pages.add(page);
        if (this.#state !== "") this.#update(page, "");
        if (!this.#isRunning) void this.#run();
      },
      cancel: () => {
        this.#pages.delete(page);
      },
    });
    return new Response(stream, options);
  }

  /**
   * Updates all pages until the last one is closed. During shutdown, a stream
   * ends after one update, because an HTTP server waits for its open responses
   * before it closes.
   */
  async #run(): Promise<void> {
    this.#isRunning = true;
    let failure: unknown;
    try {
      while (this.#pages.size > 0) {
        const startedAt = performance.now();
        const events = this.#events;
        await this.#refresh();
        const news = events === this.#events ? "" : this.#events;
        for (const page of this.#pages) {
          if (page.isAllowed()) this.#update(page, this.#state + news);
          else this.#end(page);
        }
        if (this.#view.isEnding) break;
        await this.#view.pause(startedAt + UPDATE_MS - performance.now());
      }
    } catch (error) {
      // A dashboard bug must not stop the member.
      failure = error;
    }
    for (const page of this.#pages) this.#end(page, failure);
    this.#isRunning = false;
    this.#state = this.#events = "";
    this.#reports.clear();
  }

  #update(page: OpenPage, text: string): void {
    const { controller } = page;
    if ((controller.desiredSize ?? 0) > 0) {
      const content = page.missed > 0 ? this.#state + this.#events : text;
      controller.enqueue(new TextEncoder().encode(content));
      page.missed = 0;
    } else if (++page.missed > MAX_MISSED) {
      this.#end(
        page,
        new Error(
          "Cannot update a dashboard page: it has stopped reading its updates",
        ),
      );
    }
  }

  #end(page: OpenPage, error?: unknown): void {
    this.#pages.delete(page);
    if (error === undefined) page.controller.close();
    else page.controller.error(error);
  }

  /** Asks all members for their reports, and describes the cluster. */
  async #refresh(): Promise<void> {
    const { hasLinks, title } = this.#options;
    const member = this.#view.find();
    const asked = member && await askAll(member, this.#report, REPORT_MS);
    const reports = this.#keep(asked?.responses ?? []);
    const own = member && reports.get(member.id);
    const listed = this.#view.list();
    const withData = listed.find(({ member }) =>
      member && (hasTables(member) || findDatabase(member))
    );
    const groups = listed.flatMap(({ group, member, selector: name }) =>
      member === undefined ? [] : {
        group,
        name,
        leader: member.status().leader,
      }
    );
    this.#state = eventText("state", {
      title,
      hasLinks,
      dataGroup: withData?.selector,
      id: own?.id ?? null,
      at: Date.now(),
      version: member?.status().conf.version,
      ...own === undefined
        ? {
          verdict: describeAbsence(this.#view.absence().message),
          members: [],
        }
        : describeCluster(reports, own, groups),
      writes: sumTraffic(reports, "writes"),
      reads: sumTraffic(reports, "reads"),
    });
    this.#events = eventText("events", mergeEvents(reports));
  }

  /** Stores new reports, and returns each member's latest. */
  #keep(responses: readonly Report[]): Reports {
    const arrivedAt = performance.now();
    for (const report of responses) {
      const last = this.#reports.get(report.id)?.behindMs ?? 0;
      const now = Date.now() - report.at;
      // Ignore jitter in the skew, or event times would shift with each report.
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
}

function eventText(type: string, data: unknown): string {
  return `event: ${type}\ndata: ${JSON.stringify(data)}\n\n`;
}
