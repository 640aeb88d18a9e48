/**
 * The health checks of etcd: `/health`, `/livez` and `/readyz` over HTTP, and
 * the service `Health` of gRPC. None of them needs a token.
 *
 * @module
 */
import { type Context, Hono } from "hono";
import { etcdError, toEtcdError } from "./errors.ts";
import { type Method, unary } from "./service.ts";
import type { EtcdStore } from "./store.ts";

/** Resolves with the reason why the check has failed, if it has. */
type Check = () => string | undefined | Promise<string | undefined>;

/** Returns the methods of the service. */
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

/** Returns the routes of the checks over HTTP. */
export function healthRoutes(store: EtcdStore): Hono {
  const { group, machine, timeoutMs } = store;
  const describeError = (error: unknown) => toEtcdError(error).message;
  const readOwn: Check = () =>
    group.read({ type: "range", key: "", end: "" }, { consistency: "stale" })
      .then(() => undefined, describeError);
  let reading: Promise<string | undefined> | undefined;
  const readNewest: Check = () => {
    // A load balancer should send no more clients to a member that will stop.
    if (group.status().draining) return etcdError("stopped").message;
    // Checks share a read, so that they cannot crowd out the reads of clients.
    return reading ??= group.barrier({ timeoutMs })
      .then(() => undefined, describeError).finally(() => reading = undefined);
  };
  const probes: Readonly<Record<string, Readonly<Record<string, Check>>>> = {
    livez: { serializable_read: readOwn },
    readyz: {
      // A member stops as soon as it finds that its data is wrong.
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

/** Runs checks. Lists them if one has failed, or if the client asks for it. */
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
