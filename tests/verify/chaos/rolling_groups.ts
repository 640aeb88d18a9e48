/**
 * Changes the named groups of the key-value example during a rolling upgrade.
 *
 * @module
 */
import { join } from "node:path";
import { assertEquals } from "@std/assert";
import { balsa } from "../../support/cli/run.ts";
import type { KvCluster } from "../../support/e2e/examples/kv/cluster.ts";

/** Tracks what each group must contain. The example's names are numbers. */
export class NamedGroups {
  readonly #cluster: KvCluster;
  readonly #values = new Map<number, string>();
  readonly #deleted: number[] = [];
  /** Groups that earlier releases wrote, and that a later step changes. */
  readonly #older: number[] = [];
  #count = 0;

  constructor(cluster: KvCluster) {
    this.#cluster = cluster;
  }

  /** Creates the groups that exist before a round of restarts. */
  async prepare(): Promise<void> {
    for (const id of this.#cluster.ids) {
      await this.#create(id);
      this.#older.push(await this.#create(id), await this.#create(id));
    }
  }

  /**
   * Creates, clones, replaces and deletes groups through both members. The
   * backups come from `from`, because an old release need not read a newer one's.
   */
  async change(upgraded: number, from: number): Promise<void> {
    for (const to of [upgraded, from]) {
      const older = this.#older.pop() ?? 0;
      const created = await this.#create(to);
      await this.#copy({ from, to, source: older, target: ++this.#count });
      const replace = { from, to, source: older, target: created };
      await this.#copy(replace, "--replace", `--from=${older}`);
      await this.#write(from, older);
      await this.#run(to, "delete", `${older}`, "--yes");
      this.#values.delete(older);
      this.#deleted.push(older);
    }
  }

  /** Reads every group on every member, and returns the number of groups. */
  async check(): Promise<number> {
    for (const id of this.#cluster.ids) {
      for (const [name, value] of this.#values) {
        const found = await this.#send(id, "GET", `${name}?key=k`);
        assertEquals(found, `200 completed:${value}`, `${name} on ${id}`);
      }
      for (const name of this.#deleted) {
        const found = await this.#send(id, "GET", `${name}?key=k`);
        assertEquals(found.slice(0, 3), "404", `${name} on ${id}: ${found}`);
      }
    }
    return this.#values.size;
  }

  async #create(id: number): Promise<number> {
    const name = ++this.#count;
    await this.#run(id, "create", `${name}`);
    await this.#write(id, name);
    return name;
  }

  async #write(id: number, name: number): Promise<void> {
    const value = crypto.randomUUID();
    const response = await this.#send(
      id,
      "PUT",
      `${name}?key=k&value=${value}`,
    );
    assertEquals(response, "200 completed:OK");
    this.#values.set(name, value);
  }

  /** Backs up `source` on the member `from`, and restores it on `to`. */
  async #copy(
    { from, source, target, to }: Record<
      "from" | "to" | "source" | "target",
      number
    >,
    ...flags: string[]
  ): Promise<void> {
    const file = join(this.#cluster.directory, `${target}.backup`);
    await this.#run(from, "backup", `${source}`, file);
    await this.#run(to, "restore", `${target}`, file, ...flags);
    this.#values.set(target, this.#values.get(source) ?? "");
  }

  async #run(id: number, ...args: string[]): Promise<void> {
    const endpoint = ["--endpoint", this.#cluster.url(id)];
    const { code, err } = await balsa("groups", ...args, ...endpoint);
    assertEquals(code, 0, `balsa groups ${args.join(" ")} on ${id}: ${err}`);
  }

  async #send(id: number, method: string, path: string): Promise<string> {
    const url = `${this.#cluster.url(id)}/cluster/${path}`;
    const response = await fetch(url, { method });
    return `${response.status} ${await response.text()}`;
  }
}
