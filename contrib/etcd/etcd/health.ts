/**
 * etcd's health checks: `/health`, `/livez` and `/readyz` over HTTP, and the
 * gRPC `Health` service. None of them needs a token.
 *
 * @module
 */
import { type Context, Hono } from "hono";
import { etcdError, toEtcdError } from "./errors.ts";
import { type Method, unary } from "./service.ts";
import type { EtcdStore } from "./store.ts";

/** Returns the reason for a failure, or `undefined` on success. */
type Check = () => string | undefined | Promise<string | undefined>;

export function healthMethods(
  { group }: EtcdStore,
): Readonly<Record<string, Method>> {
  return {
    Check: {
      ...unary("HealthCheckRequest", "HealthCheckResponse", () => ({
        status: group.status().ready ? "SERVING" : "NOT_SERVING",
      })),
      isOpen: true,
    },
  };
}

export function healthRoutes(store: EtcdStore): Hono {
  const { group, machine, timeoutMs } = store;
  const describeError = (error: unknown) => toEtcdError(error).message;
  const readOwn: Check = () =>
    group.read({ type: "range", key: "", end: "" }, { consistency: "stale" })
      .then(() => undefined, describeError);
  let reading: Promise<string | undefined> | undefined;
  const readNewest: Check = () => {
    // Steer load balancers away from a draining member.
    if (group.status().draining) return etcdError("stopped").message;
    // Concurrent checks share one read, so they cannot crowd out client reads.
    return reading ??= group.barrier({ timeoutMs })
      .then(() => undefined, describeError).finally(() => reading = undefined);
  };
  const probes: Readonly<Record<string, Readonly<Record<string, Check>>>> = {
    livez: { serializable_read: readOwn },
    readyz: {
      // A member stops as soon as it detects corruption.
      data_corruption: readOwn,
      serializable_read: readOwn,
      linearizable_read: readNewest,
      non_learner: () =>
        store.role() === "learner" ? "not supported for learner" : undefined,
    },
  };
  const app = new Hono();
  for (const [probe, checks] of Object.entries(probes)) {
    const all = Object.entries(checks);
    app.get(`/${probe}`, (c) => {
      const excluded = c.req.queries("exclude") ?? [];
      return report(c, all.filter(([name]) => !excluded.includes(name)));
    });
    for (const one of all) {
      app.get(`/${probe}/${one[0]}`, (c) => report(c, [one]));
    }
  }
  const findProblem = async ({ req }: Context) => {
    const ignoresSpace = req.queries("exclude")?.includes("NOSPACE");
    if (machine.isFull && !ignoresSpace) return "ALARM NOSPACE";
    const isLocal = req.query("serializable") === "true";
    if (!isLocal && group.status().leader === null) return "RAFT NO LEADER";
    const failure = await (isLocal ? readOwn() : readNewest());
    return failure === undefined ? "" : `RANGE ERROR:${failure}`;
  };
  return app.get("/health", async (c) => {
    const reason = await findProblem(c);
    return c.json({ health: `${reason === ""}`, reason }, reason ? 503 : 200);
  });
}

/** Runs the checks, and lists their results on failure or with `?verbose`. */
async function report(
  c: Context,
  checks: readonly (readonly [name: string, check: Check])[],
): Promise<Response> {
  let list = "";
  let hasFailed = false;
  for (const [name, check] of checks) {
    const failure = await check();
    hasFailed ||= failure !== undefined;
    list += failure ? `[-]${name} failed: ${failure}\n` : `[+]${name} ok\n`;
  }
  if (hasFailed) return c.text(`${list}\n`, 503);
  return c.text(c.req.query("verbose") === undefined ? "ok\n" : `${list}ok\n`);
}
