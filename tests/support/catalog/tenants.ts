/**
 * A service with one group for each tenant.
 *
 * @module
 */
import * as z from "zod/mini";
import {
  defineMachine,
  type GroupOf,
  type RaftHost,
  type RaftHostOptions,
  Table,
} from "@balsa/raft";
import {
  type Catalog,
  type NamedGroupOptions,
  startCatalog,
} from "@balsa/raft/catalog";
import { addressOf, type Hosts } from "./hosts.ts";

const newTenant = defineMachine({
  state: { rows: new Table({ key: z.int(), row: z.string() }) },
  event: z.string(),
  commands: {
    save: {
      input: z.object({ key: z.int(), bytes: z.int() }),
      run({ rows }, { bytes, key }) {
        rows.set(key, `${Math.random()}`.padEnd(bytes, "x"));
      },
    },
    /** Publishes and returns its input. */
    echo: {
      input: z.string(),
      run(_, text, ctx) {
        ctx.emit(text);
        return text;
      },
    },
  },
  queries: {
    size: { input: z.int(), run: ({ rows }, key) => rows.get(key)?.length },
  },
});

export type Tenant = GroupOf<typeof newTenant>;

export interface Tenants {
  readonly catalog: Catalog<Tenant>;
  readonly tenants: Tenant[];
  readonly servers: { catalog: Catalog<Tenant>; host: RaftHost }[];
}

export interface TenantOptions {
  readonly host?: (id: number) => Partial<RaftHostOptions>;
  readonly groupOptions?: NamedGroupOptions;
}

/** Starts or restarts all hosts. Returns the catalog and the groups of the first. */
export async function startTenants(
  hosts: Hosts,
  count: number,
  options: TenantOptions = {},
): Promise<Tenants> {
  const start = async (id: number) => {
    const host = await hosts.startHost(id, options.host?.(id));
    const catalog = await startCatalog(host, {
      id,
      members: hosts.ids.map(addressOf),
      newMachine: () => newTenant(),
      groupOptions: () => options.groupOptions ?? {},
    });
    return { catalog, host };
  };
  const servers = await Promise.all([
    start(1),
    ...hosts.ids.slice(1).map(start),
  ]);
  const [{ catalog }] = servers;
  await catalog.ready;
  const tenants = [];
  for (let at = 0; at < count; at++) {
    const name = `tenant-${at}`;
    tenants.push(await catalog.open(name) ?? await catalog.create(name));
  }
  return { catalog, servers, tenants };
}
