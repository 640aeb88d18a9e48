/** What a model-based run needs of a service, and the actions that all services share. */
import * as fc from "fast-check";
import { present } from "../../present.ts";
import { type Deployment, FAULTS, IDS } from "./deployment.ts";
import { sleep } from "./event_loop.ts";

export const MINUTE_MS = 60_000;
export const DAY_MS = 86_400_000;
export const TENANTS = ["acme", "bolt", "core"];
export const TENANT = fc.constantFrom(...TENANTS);

/** A machine, its users and the model that predicts what they see. */
export abstract class Service<Model = unknown> {
  abstract readonly site: Pick<
    Deployment,
    Exclude<
      keyof Deployment,
      "reach" | "query" | "command" | "insert" | "update"
    >
  >;
  /** Plain data, which a restore takes back to the time of its backup. */
  abstract model: Model;
  #backup: [() => unknown, Uint8Array, Model] | undefined;

  abstract start(): Promise<void>;
  /** Compares the state with the model. */
  abstract audit(): Promise<void>;
  /** Lets the users do their part of the accepted work, and returns the rest. */
  abstract drain(): Promise<unknown[]>;

  /** Brings all members back, with the same release. */
  async stabilize(): Promise<void> {
    await this.site.heal();
  }

  async advance(ms: number): Promise<void> {
    await this.site.advance(ms);
  }

  async purge(): Promise<void> {
    await this.stabilize();
    await this.site.purge([]);
  }

  async backUp(): Promise<void> {
    await this.stabilize();
    await this.site.advance(0);
    const release = present(this.site.releases.get(1));
    const bytes = await this.site.backUp();
    this.#backup = [release, bytes, structuredClone(this.model)];
  }

  async restore(): Promise<void> {
    if (this.#backup === undefined) return;
    const [release, bytes, model] = this.#backup;
    await this.site.cluster.stop();
    this.model = structuredClone(model);
    await this.site.restore(release, bytes);
    await this.audit();
  }

  /** Ends the faults, and waits for a day, which is the longest backoff of a task. */
  async finish(): Promise<void> {
    this.site.ambush = undefined;
    await this.stabilize();
    // Stuck work retries every minute, which is too slow for a run that has failed.
    const hasFailed = this.site.journal.violations.size > 0;
    const limitMs = hasFailed ? 60 * MINUTE_MS : DAY_MS;
    let left = await this.drain();
    for (let ms = 30_000; left.length > 0 && ms < limitMs;) {
      await this.advance(ms);
      const before = left.length;
      left = await this.drain();
      if (left.length >= before) ms *= 2;
    }
    this.site.journal.equal("5: all accepted work finishes", left, []);
    await this.audit();
  }
}

export interface Action<Target, Input = unknown> {
  readonly weight: number;
  readonly input: fc.Arbitrary<Input>;
  run(service: Target, input: Input): unknown;
}

/** Returns a function that defines an action with these random parameters. */
export function actionsOn<Target>(): <Input>(
  weight: number,
  shape: { [Name in keyof Input]: fc.Arbitrary<Input[Name]> },
  run: (service: Target, input: Input) => unknown,
) => Action<Target> {
  return (weight, shape, run) => ({ weight, input: fc.record(shape), run });
}

const action = actionsOn<Service>();
const FAULT = {
  kind: fc.constantFrom(...FAULTS),
  target: fc.constantFrom(0, 0, ...IDS),
};
const DURATION = fc.constantFrom(0, 1_000, 5_000, 30_000, 2 * MINUTE_MS);

export const COMMON_ACTIONS: Record<string, Action<Service>> = {
  advance: action(20, { ms: DURATION }, (it, { ms }) => it.advance(ms)),
  audit: action(4, {}, (it) => it.audit()),
  fault: action(4, FAULT, (it, fault) => it.site.injectFault(fault)),
  faultDuringNextCommand: action(
    3,
    { ...FAULT, turns: fc.nat(10) },
    (it, fault) => it.site.ambush = fault,
  ),
  transfer: action(
    2,
    { to: fc.constantFrom(...IDS) },
    (it, { to }) => it.site.transfer(to),
  ),
  heal: action(3, {}, (it) => it.site.heal()),
  blackOut: action(
    1,
    { ms: fc.constantFrom(0, MINUTE_MS, 2 * DAY_MS), isGraceful: fc.boolean() },
    (it, { isGraceful, ms }) => it.site.blackOut(ms, isGraceful),
  ),
  quiesce: action(
    2,
    { fault: fc.option(fc.record(FAULT), { freq: 2 }), ms: DURATION },
    async (it, { fault, ms }) => {
      await it.site.heal();
      await sleep(4_000);
      if (fault) await it.site.injectFault(fault);
      await it.advance(ms);
    },
  ),
  purge: action(2, {}, (it) => it.purge()),
  backUp: action(1, {}, (it) => it.backUp()),
  restore: action(1, {}, (it) => it.restore()),
};
