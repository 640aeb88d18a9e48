/**
 * Bugs in the access control of the admin app and the etcd server.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const ACCESS_BUGS: readonly Mutant[] = [
  {
    id: "access-accepts-a-prefix",
    hazard: "–",
    what: "any prefix of a token is accepted in its place",
    tests: ["tests/integration/admin/access_test.ts"],
    patches: [{
      find: `token.length ^ sent.length`,
      replace: `sent === "" ? 1 : 0`,
    }],
  },
  {
    id: "access-lets-readers-inspect",
    hazard: "–",
    what: "the read token opens the routes with details for operators",
    tests: ["tests/integration/admin/access_test.ts"],
    patches: [{
      file: "src/admin/http/guard.ts",
      find: `access === "inspect" || access === "operate"`,
      replace: `access === "operate"`,
    }],
  },
  {
    id: "access-lets-strangers-read",
    hazard: "–",
    what: "an admin app without a token shows the cluster to anyone",
    tests: ["tests/integration/admin/routes_test.ts"],
    patches: [{
      find: `insecure ? "read" : "none"`,
      replace: `(token ?? readToken) === undefined ? "read" : "none"`,
    }],
  },
  {
    id: "readiness-explains-to-strangers",
    hazard: "–",
    what: "a failed health check names addresses to callers without a token",
    tests: ["tests/integration/admin/routes_test.ts"],
    patches: [{
      find: `if (guard.allows(c.req, "read")) throw error;`,
      replace: `if (guard.allows(c.req, "open")) throw error;`,
    }],
  },
  {
    id: "rollouts-share-a-reservation",
    hazard: "–",
    what: "two rolling restarts may each stop a member",
    tests: ["tests/integration/admin/restart_plan_test.ts"],
    patches: [{
      find: `holder !== expected`,
      replace: `false`,
    }],
  },
  {
    id: "access-trusts-a-lookalike-host",
    hazard: "–",
    what: "a host name that only begins like an address allows DNS rebinding",
    tests: ["tests/integration/admin/foreign_pages_test.ts"],
    patches: [{
      file: "src/admin/http/foreign_pages.ts",
      find: `localhost)$/`,
      replace: `localhost)/`,
    }],
  },
  {
    id: "etcd-admin-calls-are-open",
    hazard: "–",
    what:
      "without a password for clients, the administrator's calls need none either",
    tests: ["contrib/etcd/tests/integration/etcd/server_test.ts"],
    patches: [{
      find: `(this.#authenticate ?? isAdmin) === undefined`,
      replace: `this.#authenticate === undefined`,
    }],
  },
  {
    id: "etcd-snapshot-for-any-client",
    hazard: "–",
    what: "any client can download a snapshot of the whole store",
    tests: ["contrib/etcd/tests/integration/etcd/server_test.ts"],
    patches: [{
      find: `forAdmins(snapshotMethod(store, stallMs))`,
      replace: `snapshotMethod(store, stallMs)`,
    }],
  },
];
