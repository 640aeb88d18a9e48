/** What the office's tenants and operators do. */
import * as fc from "fast-check";
import { FAULTS, QUOTA } from "./deployment.ts";
import { sleep } from "./event_loop.ts";
import { BEHAVIORS } from "./jobs.ts";
import type { Office } from "./office.ts";
import { FEATURES, JOB_NAMES, LARGE_TEXT } from "./office_machine.ts";
import { SOURCES } from "./ranges.ts";
import {
  type Action,
  actionsOn,
  TENANT as tenant,
  TENANTS,
} from "./service.ts";

const action = actionsOn<Office>();
const maybe = <T>(value: fc.Arbitrary<T>) =>
  fc.option(value, { nil: undefined, freq: 2 });
const digit = fc.nat(9);
const prefix = fc.constantFrom("tenant", "tenant", "empty", "none");
const behavior = fc.constantFrom(...BEHAVIORS);
const DOC = fc.record(
  {
    id: digit,
    rank: digit,
    token: digit,
    dueAt: digit.map((ms) => new Date(ms)),
    text: fc.nat(300).map((length) => "x".repeat(length)),
  },
  { requiredKeys: ["id", "rank", "text"] },
);

async function fill(it: Office, tenant: string, share = 1.1): Promise<void> {
  const doc = { rank: 0, text: "x".repeat(LARGE_TEXT) };
  while (
    it.site.bytes < share * QUOTA &&
    await it.put(tenant, [{ ...doc, id: 100 + it.site.nextSerial() }])
  );
}

const DOC_ACTIONS = {
  put: action(30, { tenant, doc: DOC }, (it, a) => it.put(a.tenant, [a.doc])),
  import: action(1, { tenant }, async (it, { tenant }) => {
    const docs = Array.from({ length: 36 }, (_, at) => (
      { id: 10 + at, rank: at % 10, text: "" }
    ));
    await it.put(tenant, docs);
    // These are more rows than an index lookup checks for edits.
    await it.promote(tenant);
  }),
  fill: action(2, { tenant }, (it, { tenant }) => fill(it, tenant)),
  makeRoom: action(6, {}, async (it) => {
    for (const tenant of TENANTS) {
      await it.erase({ source: "table", tenant, prefix: "tenant", from: 100 });
    }
  }),
  reverseLabels: action(5, { tenant }, async (it, { tenant }) => {
    await it.readers.checkViews();
    await it.reverseLabels(tenant);
    await it.readers.checkViews();
  }),
  promote: action(4, { tenant }, (it, { tenant }) => it.promote(tenant)),
  erase: action(
    6,
    {
      tenant,
      prefix,
      bounds: fc.constantFrom({ from: 8 }, { to: 3 }, { from: 2, to: 6 }),
    },
    (it, { bounds, ...rest }) =>
      it.erase({ source: "table", ...rest, ...bounds }),
  ),
  scan: action(25, {
    source: fc.constantFrom(...SOURCES),
    tenant,
    prefix,
    from: maybe(digit),
    to: maybe(digit),
    reverse: maybe(fc.boolean()),
    offset: maybe(fc.nat(3)),
    limit: maybe(digit),
  }, (it, query) => it.scan(query)),
  lookUp: action(
    5,
    { tenant, token: maybe(digit) },
    (it, { tenant, token }) => it.lookUp(tenant, token),
  ),
  count: action(
    8,
    { tenant, isRepeat: fc.boolean() },
    (it, { isRepeat, tenant }) => it.count(tenant, isRepeat),
  ),
  follow: action(3, { tenant }, (it, { tenant }) => it.readers.follow(tenant)),
  readFeed: action(4, {}, (it) => it.readers.readFeed()),
};

const JOB_ACTIONS = {
  schedule: action(25, {
    tenant,
    name: fc.constantFrom(...JOB_NAMES),
    behavior: fc.oneof(fc.constant("succeeds"), behavior),
    ms: fc.constantFrom(0, 0, 1_000, 100_000),
  }, (it, order) => it.jobs.schedule(order)),
  scheduleMany: action(2, { tenant, behavior }, async (it, order) => {
    const schedule = () =>
      it.jobs.schedule({ ...order, name: "send", ms: 1_000 });
    // Only the first call may meet a fault. The others share log entries.
    await schedule();
    const length = order.behavior === "returnsMuch" ? 30 : 5;
    await Promise.all(Array.from({ length }, schedule));
  }),
  interruptTask: action(1, {
    tenant,
    behavior: fc.constantFrom("waitsBriefly", "outlastsThreeLeaders"),
    kind: fc.constantFrom("shutdown", "shutdown", "shutdown", ...FAULTS),
    times: fc.constantFrom(1, 3),
  }, async (it, { kind, times, ...order }) => {
    await it.site.heal();
    await it.jobs.schedule({ ...order, name: "send", ms: 0 });
    await sleep(50);
    while (times-- > 0) await it.site.injectFault({ kind, target: 0 });
  }),
  cancel: action(3, {}, (it) => it.jobs.cancelNewest()),
  collect: action(10, {}, (it) => it.jobs.collect()),
};

/** The first member is the first to get a release. */
const restartOfFirst = fc.record({
  kind: fc.constantFrom("shutdown", "stop", "crash"),
  target: fc.constant(1),
});

const RELEASE_ACTIONS = {
  deploy: action(3, {
    changes: fc.shuffledSubarray([...FEATURES], { minLength: 1 }),
    isAbandoned: fc.constantFrom(false, false, true),
  }, async (it, { changes, isAbandoned }) => {
    await it.releases.change(changes);
    if (!isAbandoned) return;
    await it.releases.proceed();
    await it.count("acme");
    await it.releases.rollBack();
  }),
  upgradeMember: action(4, {}, (it) => it.releases.proceed()),
  rollBack: action(1, {}, (it) => it.releases.rollBack()),
  rollBackNewTask: action(1, { tenant, behavior }, async (it, order) => {
    await it.releases.change(["task"]);
    await it.releases.complete();
    await it.jobs.schedule({ ...order, name: "fax", ms: 1_000 });
    await it.releases.rollBack();
  }),
  deployToFullStore: action(1, {
    tenant,
    change: fc.constantFrom("field", "field", "index", "uniqueIndex"),
    fault: restartOfFirst,
  }, async (it, { change, fault, tenant }) => {
    await it.stabilize();
    await fill(it, tenant);
    await it.releases.change([change]);
    await it.site.injectFault(fault);
  }),
  migrate: action(
    2,
    {
      tenant,
      doc: DOC,
      share: fc.constantFrom(0, 0, 0.7, 0.9),
      fault: maybe(restartOfFirst),
      fills: fc.boolean(),
      purges: fc.boolean(),
    },
    async (it, { doc, fault, fills, purges, share, tenant }) => {
      await fill(it, "acme", share / 2);
      await fill(it, "core", share);
      await it.releases.migrate(async (isLast) => {
        await it.put(tenant, [doc]);
        await it.count(tenant);
        // Only a store that fills after the check can hold up a migration.
        if (fills && isLast) await fill(it, "acme");
        if (fault) await it.site.injectFault(fault);
      });
      if (purges) await it.purge();
    },
  ),
};

export const OFFICE_ACTIONS: Record<string, Action<Office>> = {
  ...DOC_ACTIONS,
  ...JOB_ACTIONS,
  ...RELEASE_ACTIONS,
};
