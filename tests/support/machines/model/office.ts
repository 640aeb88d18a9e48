/** The model of the office, whose tenants keep documents and schedule jobs. */
import { isRaftError } from "@balsa/raft";
import { Deployment } from "./deployment.ts";
import { type Job, Jobs } from "./jobs.ts";
import type { Journal } from "./journal.ts";
import {
  defineOffice,
  exposedBy,
  FEATURES,
  KEY_RETENTION_MS,
  type NewOffice,
  runs,
} from "./office_machine.ts";
import { type Doc, type Entry, type RangeQuery, select } from "./ranges.ts";
import { Readers } from "./readers.ts";
import { Releases } from "./releases.ts";
import { MINUTE_MS, Service, TENANTS } from "./service.ts";

interface KeyedCall {
  readonly key: string;
  readonly result: unknown;
  readonly at: number;
  /** Keys do not age while the group is down. */
  readonly uptime: number;
}

export class Office extends Service {
  readonly site: Deployment<NewOffice>;
  readonly jobs: Jobs = new Jobs(this);
  readonly readers: Readers = new Readers(this);
  releases!: Releases;
  /** The highest `ctx.id` of any history, which no restore takes back. */
  #lastId = 0;
  model = {
    docs: [] as Entry[],
    /** All that were ever sent, including the deleted ones. */
    secrets: [] as string[],
    jobs: new Map<number, Job>(),
    counters: new Map<string, number>(),
    lastCalls: new Map<string, KeyedCall>(),
    migrations: 0,
    /** What the last release with other demands than the current one demanded. */
    replaced: "",
    salt: "",
    uptime: 0,
  };

  constructor(journal: Journal) {
    super();
    this.site = new Deployment<NewOffice>(journal, {
      expose: exposedBy,
      work: (member, { has }) => {
        const send = this.jobs.perform.bind(this.jobs, member.id);
        const all = { send, fax: send };
        return member.work(has("task") ? all : { send } as typeof all);
      },
    });
  }

  async start(): Promise<void> {
    const features = FEATURES.filter(() => Math.random() < 0.5);
    await this.site.start(defineOffice({ version: 1, features }));
    this.releases = new Releases(this);
    this.model.salt = (await this.site.query("auditor", (it) => it.all())).salt;
    // A release can be rolled back to once it has run a command.
    await this.count("acme");
  }

  docsOf(tenant: string): Doc[] {
    return this.model.docs.filter(([[it]]) => it === tenant).map((it) => it[1]);
  }

  async put(tenant: string, drafts: Omit<Doc, "labels">[]): Promise<boolean> {
    const { model, site } = this;
    const rows = drafts.map((draft) => ({
      ...draft,
      labels: { urgent: true, shared: false },
      secret: `<secret ${site.nextSerial()}>`,
    }));
    model.secrets.push(...rows.map(({ secret }) => secret));
    const old = this.docsOf(tenant);
    const kept = old.filter(({ id }) => !rows.some((it) => it.id === id));
    const docs = [...kept, ...rows];
    const tokens = docs.flatMap(({ token }) => token ?? []);
    const { code } = await site[docs.length > old.length ? "insert" : "update"](
      tenant,
      (it, options) => it.put(rows, options),
      ["duplicate"],
    );
    const isDuplicate = new Set(tokens).size < tokens.length;
    site.journal.equal("tokens are unique", code === "duplicate", isDuplicate);
    site.journal.reach("duplicate refused", isDuplicate);
    if (code) return false;
    model.docs = model.docs.filter(([[it]]) => it !== tenant)
      .concat(docs.map((doc): Entry => [[tenant, doc.id], { ...doc }]))
      .sort(([a], [b]) => a[0].localeCompare(b[0]) || a[1] - b[1]);
    this.readers.noteEvent(rows[0]?.secret ?? "");
    return true;
  }

  /** These edits keep a row's size, unless writing it also migrates it. */
  get #editKind(): "command" | "update" {
    const { oldest, stored } = this.site.status.versions ?? {};
    return oldest === stored ? "command" : "update";
  }

  async reverseLabels(tenant: string): Promise<void> {
    const { code } = await this.site[this.#editKind](
      tenant,
      (it, options) => it.reverseLabels(undefined, options),
    );
    if (code) return;
    for (const doc of this.docsOf(tenant).slice(0, 3)) {
      doc.labels = Object.fromEntries(Object.entries(doc.labels).reverse());
    }
  }

  async promote(tenant: string): Promise<void> {
    const { ambush, journal, missing } = this.site;
    runs.promote = 0;
    const { code, value } = await this.site[this.#editKind](
      tenant,
      (it, options) => it.promote(undefined, options),
    );
    if (code) return;
    const docs = this.docsOf(tenant);
    for (const doc of docs) if (doc.id < 100) doc.rank = (doc.rank + 1) % 10;
    const low = docs.filter(({ rank }) => rank < 5);
    journal.equal("an index sees edits in place", value, low.length);
    // A deposed leader may have run the handler too.
    if (ambush || missing) return;
    journal.equal("3: edits in place take one run", runs.promote, 1);
  }

  async erase(query: RangeQuery): Promise<void> {
    const { model, site } = this;
    const { value } = await site
      .command(query.tenant, (it, options) => it.erase(query, options));
    const isOpen = select([], query) === "TypeError";
    site.journal.equal("3: deleteRange needs a prefix", !!value, isOpen);
    if (value) return;
    const prefix = isOpen ? "empty" : query.prefix;
    const erased = new Set<unknown>(select(model.docs, { ...query, prefix }));
    model.docs = model.docs.filter((it) => !erased.has(it));
  }

  async scan(query: RangeQuery): Promise<void> {
    const { journal } = this.site;
    const found = await this.site.query(query.tenant, (it) => it.scan(query));
    const rows = select(this.model.docs, query);
    if (rows === "TypeError") {
      journal.reach("open range refused");
      const refused = { count: rows, keys: rows };
      return journal.equal("3: an open range needs a prefix", found, refused);
    }
    journal.reach("range with rows", rows.length > 0);
    journal.equal(`3: a range of ${query.source} selects its rows`, found, {
      count: rows.length,
      keys: rows.map(([key]) => key),
    });
  }

  async lookUp(tenant: string, token: number | undefined): Promise<void> {
    const id = await this.site
      .query(tenant, (it, options) => it.byToken(token, options));
    const doc = this.docsOf(tenant).find((it) => (it.token ?? NaN) === token);
    this.site.journal.equal("3: get finds only an equal value", id, doc?.id);
  }

  /** Increments the counters that the leader's release has, under a key. */
  async count(tenant: string, isRepeat = false): Promise<void> {
    const { model: { counters, lastCalls, uptime }, site } = this;
    const first = isRepeat ? lastCalls.get(tenant) : undefined;
    const key = first?.key ?? `count-${site.nextSerial()}`;
    const { value: result } = await site.insert(
      tenant,
      (it, options) => it.count(undefined, { ...options, idempotencyKey: key }),
      ["tooManyKeys"],
    );
    if (result === undefined) return;
    if (first && result.tally === counters.get(tenant)) {
      site.journal.reach("key remembered");
      site.journal.equal("a key has one result", result, first.result);
      const isYoung = uptime - first.uptime <= 1.25 * KEY_RETENTION_MS;
      return site.journal.check("a key expires", isYoung, first);
    }
    site.journal.reach("key expired", first !== undefined);
    const isOld = !first || site.now - first.at >= KEY_RETENTION_MS;
    site.journal.check("a key lasts for its retention", isOld, first);
    lastCalls.set(tenant, { key, result, at: site.now, uptime });
    const { id, ...counts } = result;
    site.journal.check("ctx.id increases", id > this.#lastId, [
      id,
      this.#lastId,
    ]);
    this.#lastId = id;
    for (const [name, count] of Object.entries(counts)) {
      const counter = name === "tally" ? tenant : name;
      const expected = (counters.get(counter) ?? 0) + 1;
      site.journal.equal(`${name} counts each call once`, count, expected);
      counters.set(counter, count);
    }
  }

  async audit(): Promise<void> {
    const { model: { docs, migrations, salt }, site } = this;
    const state = await site.query("auditor", (it) => it.all());
    const rule = "the office matches its model";
    site.journal.equal(rule, state, { docs, migrations, salt });
    if ([...site.releases.values()].every(({ has }) => has("query"))) {
      const size = await site.query("auditor", (it) => it.size());
      site.journal.equal(rule, size, docs.length);
    }
    await this.readers.checkViews();
  }

  override stabilize(): Promise<void> {
    return this.releases.complete();
  }

  override async advance(ms: number): Promise<void> {
    await super.advance(ms);
    this.model.uptime += ms;
  }

  override async purge(): Promise<void> {
    const { model: { docs, secrets }, site } = this;
    await this.stabilize();
    const kept = new Set(docs.map(([, { secret }]) => secret));
    try {
      await site.purge(secrets.filter((it) => !kept.has(it)));
    } catch (error) {
      const { oldest, stored } = site.status.versions ?? {};
      if (isRaftError(error) && site.isFull && oldest !== stored) {
        return site.journal.reach("purge held up by a migration");
      }
      throw error;
    }
    this.readers.noteErasure();
    await this.readers.readFeed();
  }

  override async restore(): Promise<void> {
    // A recovery relies on the clock, which stands still during elections here.
    await this.advance(20 * MINUTE_MS);
    const { cluster } = this.site;
    this.readers.closeViews();
    await super.restore();
    if (cluster === this.site.cluster) return;
    this.releases = new Releases(this);
    this.readers.noteErasure();
    await this.readers.readFeed();
  }

  override async finish(): Promise<void> {
    this.jobs.isFixed = true;
    await this.releases.deployFix();
    await super.finish();
    this.readers.closeViews();
  }

  async drain(): Promise<unknown[]> {
    await this.jobs.collect();
    // If documents have used up the reserve, only deleting some can help.
    for (const tenant of TENANTS) {
      if (!this.site.isExhausted) break;
      await this.erase({ source: "table", tenant, prefix: "tenant" });
    }
    return [...this.model.jobs];
  }
}
