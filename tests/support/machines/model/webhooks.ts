/** The service in examples/webhooks, with receivers that reject some webhooks. */
import * as fc from "fast-check";
import { newWebhooks } from "../../../../examples/webhooks/machine.ts";
import { work } from "../../../../examples/webhooks/work.ts";
import { Deployment } from "./deployment.ts";
import type { Journal } from "./journal.ts";
import { type Action, actionsOn, Service, TENANT, TENANTS } from "./service.ts";

/** As in the guide. */
const MAX_ATTEMPTS = 5;
const EMAIL = "ada@example.com";

interface Delivery {
  readonly tenant: string;
  /** The receiver rejects this many requests. */
  readonly rejections: number;
  readonly crashesBefore: number;
  requests: number;
}

export class Webhooks extends Service {
  readonly site: Deployment<typeof newWebhooks>;
  model = {
    deliveries: new Map<number, Delivery>(),
    /** The newest delivery that each tenant has received. */
    newest: new Map<string, number>(),
    awaitedMails: new Set<string>(),
  };

  constructor(journal: Journal) {
    super();
    this.site = new Deployment<typeof newWebhooks>(journal, {
      expose: () => ["setTenant", "setUser", "logIn", "publish", "deliveries"],
      work: (member) =>
        work(member, {
          mailLink: (_: string, to: string) =>
            this.model.awaitedMails.delete(to),
          fetch: (url: string, { body }: { body: string }) =>
            this.#receive(new URL(url).host, Number.parseInt(body)),
        }),
    });
  }

  #receive(tenant: string, serial: number): Response {
    const { model: { deliveries, newest }, site: { isFull, journal } } = this;
    const delivery = deliveries.get(serial);
    journal.note("  received", tenant, serial);
    journal.reach("task in a full store", isFull);
    journal.equal("a webhook goes to its tenant", tenant, delivery?.tenant);
    const isInOrder = serial >= (newest.get(tenant) ?? 0);
    journal.check("webhooks arrive in order", isInOrder, serial);
    newest.set(tenant, serial);
    const isAccepted = delivery && ++delivery.requests > delivery.rejections;
    return new Response(null, { status: isAccepted ? 204 : 500 });
  }

  async start(): Promise<void> {
    await this.site.start(newWebhooks);
    for (const tenant of TENANTS) {
      await this.site.command("operator", async (it) => {
        await it.setTenant({ tenant, url: `https://${tenant}` });
        await it.setUser({ tenant, user: "ada", email: EMAIL });
      });
    }
  }

  async publish(
    tenant: string,
    bytes: number,
    rejections: number,
  ): Promise<boolean> {
    const { model: { deliveries }, site } = this;
    const [serial, crashesBefore] = [site.nextSerial(), site.crashes];
    deliveries.set(serial, { tenant, rejections, crashesBefore, requests: 0 });
    const body = `${serial} ${"x".repeat(bytes)}`;
    const { code } = await site
      .insert(`${tenant}/ada`, (it, options) => it.publish(body, options));
    if (code) deliveries.delete(serial);
    return !code;
  }

  async fill(tenant: string, bytes: number): Promise<void> {
    // The rejections hold up the chain, so that a backlog fills the store.
    await this.publish(tenant, 0, 3);
    while (!this.site.isExhausted && await this.publish(tenant, bytes, 0));
  }

  async logIn(tenant: string): Promise<void> {
    const input = { tenant, email: EMAIL };
    this.model.awaitedMails.add(`${tenant}/ada`);
    const { code } = await this.site
      .insert("guest", (it, options) => it.logIn(input, options));
    if (code) this.model.awaitedMails.delete(`${tenant}/ada`);
  }

  async list(tenant: string, status: string): Promise<number[]> {
    const { journal } = this.site;
    const { entries } = await this.site
      .query(`${tenant}/ada`, (it, options) => it.deliveries(status, options));
    return entries.map(([, { body }]) => {
      const serial = Number.parseInt(body);
      const it = this.model.deliveries.get(serial);
      journal.equal("a tenant sees only its rows", it?.tenant, tenant);
      if (it && status === "sent") {
        journal.check("what is sent has arrived", hasArrived(it), it);
      } else if (it && status === "failed") {
        journal.reach("webhook given up");
        journal.check("1: giving up takes failures", this.#mayGiveUp(it), it);
      }
      return serial;
    });
  }

  #mayGiveUp({ crashesBefore, rejections, requests }: Delivery): boolean {
    const crashes = this.site.crashes - crashesBefore;
    return Math.min(requests, rejections) + crashes >= MAX_ATTEMPTS;
  }

  async audit(): Promise<void> {
    for (const tenant of TENANTS) {
      for (const status of ["sent", "failed"]) await this.list(tenant, status);
    }
  }

  /** Task chains must finish even in a full store. */
  override async finish(): Promise<void> {
    const { site } = this;
    await this.fill("acme", 100);
    site.journal.reach("full webhooks drained", site.isFull);
    await this.stabilize();
    await this.advance(3_600_000);
    site.journal.equal("2: a chain of tasks goes on", await this.drain(), []);
    await super.finish();
  }

  async drain(): Promise<unknown[]> {
    const { awaitedMails, deliveries } = this.model;
    const pending = TENANTS.map((tenant) => this.list(tenant, "pending"));
    return [
      ...(await Promise.all(pending)).flat(),
      ...awaitedMails,
      ...[...deliveries.values()]
        .filter((it) => !hasArrived(it) && !this.#mayGiveUp(it)),
    ];
  }
}

function hasArrived({ rejections, requests }: Delivery): boolean {
  return requests > rejections;
}

const action = actionsOn<Webhooks>();

export const WEBHOOK_ACTIONS: Record<string, Action<Webhooks>> = {
  publish: action(
    60,
    {
      tenant: TENANT,
      bytes: fc.nat(500),
      rejections: fc.constantFrom(0, 0, 0, 0, 0, 1, 2, Infinity),
    },
    (it, { bytes, rejections, tenant }) =>
      it.publish(tenant, bytes, rejections),
  ),
  fill: action(
    1,
    { tenant: TENANT },
    (it, { tenant }) => it.fill(tenant, 2_000),
  ),
  logIn: action(10, { tenant: TENANT }, (it, { tenant }) => it.logIn(tenant)),
  list: action(
    40,
    { tenant: TENANT, status: fc.constantFrom("pending", "sent", "failed") },
    (it, { status, tenant }) => it.list(tenant, status),
  ),
};
