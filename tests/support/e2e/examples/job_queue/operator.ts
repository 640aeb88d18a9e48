/**
 * What an operator does with a cluster of the job queue, while clients use it.
 * The operator starts and stops processes, deletes directories, and runs `balsa`.
 *
 * @module
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import {
  type MembersBody,
  membersSchema,
  restartPlanSchema,
} from "../../../../../src/admin/schemas.ts";
import { present } from "../../../present.ts";
import type { Call, SeenJob, Stats } from "./history.ts";
import { Clients } from "./clients.ts";
import { type Server, Servers, type ServersOptions } from "./servers.ts";

/** A member of the group, and its server. */
export type Placed = MembersBody["members"][number] & {
  readonly server: Server;
};

/** Each operation resolves when the cluster is healthy again. */
export class Operator {
  readonly #servers: Servers;
  readonly #clients: Clients;
  #restores = 0;

  constructor(servers: Servers, clients: Clients) {
    this.#servers = servers;
    this.#clients = clients;
  }

  /** Adds servers to the list and starts them. The first ones bootstrap. */
  async grow(added: readonly Server[]): Promise<void> {
    const servers = this.#servers;
    const [first, second] = servers.members;
    servers.members = [...servers.members, ...added];
    // A server that lists only itself admits no other.
    if (first !== undefined && second === undefined) {
      await servers.end(first.id, "SIGTERM");
      servers.start(first);
    }
    for (const server of added) servers.start(server);
    await this.settle();
  }

  /** Kills a member, and starts it again with an empty disk. */
  async wipe(server: Server): Promise<void> {
    await this.#servers.kill([server.id]);
    rmSync(server.data, { recursive: true });
    this.#servers.start(server);
    await this.settle();
  }

  /** Restarts all members in the order of the plan, and returns this order. */
  async restartAll(): Promise<Server[]> {
    const servers = this.#servers;
    const placed = await this.members();
    const plan = restartPlanSchema.parse(await this.#insist(["restart-plan"]));
    const order = plan.members.flatMap(({ id }) =>
      placed.filter((member) => member.id === id)
    );
    for (const { id, server } of order) {
      await this.#must(["restart-plan", `${id}`, "--wait", "1m"]);
      const { code } = await servers.end(server.id, "SIGTERM");
      if (code !== 0) throw new Error(`Member ${id} has stopped with ${code}`);
      servers.start(server);
    }
    await this.settle();
    return order.map(({ server }) => server);
  }

  async lead(server: Server): Promise<void> {
    await this.#insist(["transfer", server.address]);
  }

  async purge(): Promise<void> {
    await this.#must(["purge"]);
  }

  /**
   * Takes a backup under load, and later replaces all disks with it. Checks the
   * history up to then, in which the backup is a read of the restored numbers.
   */
  async backUpAndRestore(): Promise<void> {
    const [servers, clients] = [this.#servers, this.#clients];
    const deployment = `restored-${++this.#restores}`;
    const file = join(servers.directory, `${deployment}.backup`);
    const read: Call = { type: "stats" };
    const begun = clients.history.begin(read);
    await this.#insist(["backup", file]);
    begun.returned();
    await clients.progress();
    const dead = await clients.drain();
    await servers.kill();
    await this.restore(file, deployment);
    read.result = await clients.read<Stats>("stats");
    this.#check(dead);
    clients.history = clients.history.restore(dead, read.result);
    clients.start();
  }

  /** Replaces the disks of the stopped members with a backup, and starts them. */
  async restore(file: string, deployment: string): Promise<void> {
    const servers = this.#servers;
    servers.deployment = deployment;
    const members = servers.members.map(({ address }) => address).join();
    for (const server of servers.members) {
      rmSync(server.data, { recursive: true, force: true });
      await this.#must(
        [...[
          "restore",
          file,
          "--data",
          server.data,
          "--deployment",
          deployment,
        ], ...["--members", members, "--address", server.address]],
        [],
      );
      servers.start(server);
    }
    await this.settle();
  }

  /** Empties the queue. @throws {Error} If the clients have seen a violation. */
  async finish(): Promise<void> {
    this.#check(await this.#clients.drain());
  }

  /** Waits until the servers in the list are the voters of one group, and ready. */
  async settle(): Promise<Placed[]> {
    const servers = this.#servers;
    for (const server of servers.members) {
      await servers.until(
        `see that server ${server.id} is ready`,
        async () => (await servers.poll(["ready"], [server])).code === 0,
      );
    }
    return await servers.until("see all members as voters", async () => {
      const members = await this.members();
      return members.length === servers.members.length &&
        members.every(({ role, server }) =>
          role === "voter" && servers.members.includes(server)
        ) &&
        members;
    });
  }

  /** Returns the members when the group has a leader. */
  members(): Promise<Placed[]> {
    const servers = this.#servers;
    return servers.until("list the members", async () => {
      const { code, out } = await servers.poll(["members", "--json"]);
      if (code !== 0) return false;
      const { members } = membersSchema.parse(JSON.parse(out));
      return members.some(({ leader }) => leader) && members.map((member) => {
        const server = servers.all.find((it) => it.address === member.address);
        return { ...member, server: present(server) };
      });
    });
  }

  #check(dead: readonly SeenJob[]): void {
    const { history, violations } = this.#clients;
    const found = [...violations, ...history.check(dead)];
    if (found.length > 0) throw new Error(found.join("\n"));
  }

  /** Repeats a command until it succeeds, because an election can make it fail. */
  #insist(args: string[], via?: readonly Server[]): Promise<unknown> {
    return this.#servers.until(`run balsa ${args.join(" ")}`, async () => {
      const { code, out } = await this.#servers.balsa([...args, "--json"], via);
      return code === 0 && JSON.parse(out);
    });
  }

  async #must(args: string[], via?: readonly Server[]): Promise<void> {
    const { code, err } = await this.#servers.balsa(args, via);
    if (code !== 0) throw new Error(`balsa ${args.join(" ")}: ${err}`);
  }
}

/** Runs a test with new servers. If it fails, the error contains their log. */
export async function withCluster(
  options: ServersOptions,
  test: (
    cluster: { servers: Servers; clients: Clients; operator: Operator },
  ) => Promise<void>,
): Promise<void> {
  const servers = await Servers.create(options);
  const clients = new Clients(servers, 1, 0);
  const operator = new Operator(servers, clients);
  try {
    await test({ servers, clients, operator })
      .finally(() => Promise.all([clients.stop(), servers.close()]));
  } catch (cause) {
    throw new Error(`${cause}\n${servers.log.join("\n")}`, { cause });
  }
}
