/**
 * The state machine of a webhook service whose tenants share one group.
 *
 * Every key starts with the tenant, which comes from the caller and never from
 * a client's input. Every index starts with it too, which is the `0` in `on`.
 * Otherwise, a `duplicate` error would reveal the users of other tenants.
 *
 * Tasks run concurrently and in no particular order, so a task for each event
 * would reorder a tenant's webhooks, and one backlog would fill all the slots
 * of the task's `concurrency`. Each tenant therefore has a chain of tasks:
 * `publish` schedules one only if no older delivery is pending, and `finish`
 * schedules the next. A tenant thus takes at most one slot, and goes to the back
 * of the line after each delivery.
 */
import { defineMachine, HandlerError, Table } from "@balsa/raft";
import type { ReadonlyState } from "@balsa/raft";
import * as z from "zod";

// With these limits, the deliveries of all tenants must fit in memory.
const MAX_PENDING = 1_000;
const MAX_FINISHED = 20;

const name = z.string().regex(/^[a-z0-9-]{1,40}$/);
const email = z.email().max(254).toLowerCase();
const status = z.enum(["pending", "sent", "failed"]);
const url = z.url();

const state = {
  tenants: new Table({ key: name, row: z.object({ url }) }),
  users: new Table({
    key: z.tuple([name, name]), // The tenant and the user
    row: z.object({ email: z.string() }),
    indexes: { byEmail: { on: [0, "email"], unique: true } },
  }),
  deliveries: new Table({
    key: z.tuple([name, z.int()]), // The tenant and the delivery's ID
    row: z.object({ id: z.int(), body: z.string(), status }),
    indexes: { byStatus: { on: [0, "status"] } },
  }),
};
type State = typeof state;

/**
 * Returns the tenant of a caller such as "acme/ada". It reads the user's row,
 * so deleting that row ends the user's live queries at once.
 */
function tenantOf({ users }: ReadonlyState<State>, caller = "") {
  const [tenant = "", user = ""] = caller.split("/");
  if (!users.has([tenant, user])) throw new HandlerError("unknownUser");
  return tenant;
}

/** Returns the tenant's oldest pending delivery, as the input of its task. */
function nextDelivery({ deliveries, tenants }: State, tenant: string) {
  const prefix = [tenant, "pending"] as const;
  const [row] = deliveries.index("byStatus").values({ prefix });
  const url = tenants.get(tenant)?.url;
  return row && url ? { tenant, id: row.id, url, body: row.body } : undefined;
}

export const newWebhooks = defineMachine({
  state,
  tasks: {
    mailLink: { input: z.object({ email, caller: z.string() }) },
    deliver: {
      input: z.object({ tenant: name, id: z.int(), url, body: z.string() }),
      report: "finish",
      timeoutMs: 10_000,
    },
  },
  commands: {
    setTenant: {
      input: z.object({ tenant: name, url }),
      run: ({ tenants }, { tenant, url }) => tenants.set(tenant, { url }),
    },
    setUser: {
      input: z.object({ tenant: name, user: name, email }),
      run({ tenants, users }, { email, tenant, user }) {
        if (!tenants.has(tenant)) throw new HandlerError("unknownTenant");
        users.set([tenant, user], { email });
      },
    },
    // The response does not reveal whether the address has an account.
    logIn: {
      input: z.object({ tenant: name, email }),
      run({ users }, { email, tenant }, ctx) {
        const [key] =
          users.index("byEmail").first({ prefix: [tenant, email] }) ?? [];
        if (key) ctx.after(0, "mailLink", { email, caller: key.join("/") });
      },
    },
    publish: {
      input: z.string().max(10_000),
      run(state, body, ctx) {
        const tenant = tenantOf(state, ctx.caller);
        const pending = state.deliveries.index("byStatus")
          .count({ prefix: [tenant, "pending"] });
        if (pending >= MAX_PENDING) throw new HandlerError("backlogFull");
        const { id } = ctx;
        state.deliveries.set([tenant, id], { id, body, status: "pending" });
        const next = nextDelivery(state, tenant);
        if (next?.id === id) ctx.after(0, "deliver", next);
        return id;
      },
    },
    finish: {
      input: z.object({ tenant: name, id: z.int(), isSent: z.boolean() }),
      run(state, { id, isSent, tenant }, ctx) {
        const delivery = state.deliveries.get([tenant, id]);
        if (delivery?.status !== "pending") return;
        delivery.status = isSent ? "sent" : "failed";
        // Keep only the latest finished deliveries, so that the table stays small.
        state.deliveries.deleteRange({
          prefix: [tenant],
          to: [tenant, id + 1],
          reverse: true,
          offset: MAX_FINISHED,
        });
        const next = nextDelivery(state, tenant);
        if (next) ctx.after(0, "deliver", next);
      },
    },
  },
  queries: {
    deliveries: {
      input: status,
      run(state, status, { caller }) {
        const prefix = [tenantOf(state, caller), status] as const;
        const index = state.deliveries.index("byStatus");
        return index.page({ prefix, reverse: true, limit: 20 });
      },
    },
  },
});
