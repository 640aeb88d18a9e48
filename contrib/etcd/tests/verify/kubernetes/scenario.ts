/**
 * What Kubernetes does during a run, and what must hold afterwards.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { HOSTS } from "../../../../../tests/support/certificates.ts";
import { sleep, until } from "../../../../../tests/support/waiting.ts";
import {
  type ApiObject,
  type ClientWatch,
  type ControlPlane,
  preflight,
} from "./control_plane.ts";
import { clientWith, type Store } from "./store.ts";

const CONFIG_MAPS = 2_000;
/** The largest ConfigMap that Kubernetes accepts. */
const LARGEST_BYTES = 1_048_576;
const WIDGETS = 100;
const EVENTS = 300;
/** More than the 10,000 changes that a member keeps by default. */
const UNRELATED_WRITES = 12_000;
/** Number of updates around a kill. The leader dies after a quarter of them. */
const UPDATES_PER_KILL = 100;
const WRITERS = 8;
/** Time for the API server to connect to a member that has started again. */
const SETTLE_MS = 1_500;

const NAMESPACE = "test";
const CORE = `/api/v1/namespaces/${NAMESPACE}`;
const APPS = `/apis/apps/v1/namespaces/${NAMESPACE}`;
const MANAGER_LEASE =
  "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
/** What the API server logs when one of its watches on the store ends. */
const WATCH_ENDED =
  /watch chan error|Terminating all watchers|unexpected ListAndWatch error/;

/** The objects of one kind, and what the API server has acknowledged. */
class Collection {
  readonly path: string;
  /** Where the store has the objects. */
  readonly folder: string;
  /** The resource version of the last write of each object. */
  readonly latest = new Map<string, number>();
  /** The resource versions of all writes. */
  readonly versions = new Set<number>();
  readonly #plane: ControlPlane;
  readonly #type: object;

  constructor(plane: ControlPlane, kind: string, group?: string) {
    const plural = `${kind.toLowerCase()}s`;
    const apiVersion = group === undefined ? "v1" : `${group}/v1`;
    const base = group === undefined ? "api" : "apis";
    this.path = `/${base}/${apiVersion}/namespaces/${NAMESPACE}/${plural}`;
    this.folder = ["/registry", group ?? [], plural, NAMESPACE].flat().join(
      "/",
    );
    this.#plane = plane;
    this.#type = { apiVersion, kind };
  }

  async write(name: string, fields: object): Promise<void> {
    const object = { ...this.#type, ...fields };
    const version = await this.#plane.apply(`${this.path}/${name}`, object);
    this.latest.set(name, Math.max(version, this.latest.get(name) ?? 0));
    this.versions.add(version);
  }
}

/** The steps of a run. Each one throws if its check fails. */
export class Scenario {
  /** For each kill under writes, the duration of the slowest update. */
  readonly slowestMs: number[] = [];
  readonly #store: Store;
  readonly #plane: ControlPlane;
  readonly #configMaps: Collection;
  readonly #secrets: Collection;
  readonly #widgets: Collection;
  /** The unrelated writes go here, because no controller looks at these. */
  readonly #templates: Collection;
  readonly #watches = new Map<Collection, ClientWatch>();
  #cacheFills: string[] = [];
  #lease: ApiObject["spec"];
  #updates = 0;

  constructor(store: Store, plane: ControlPlane) {
    this.#store = store;
    this.#plane = plane;
    this.#configMaps = new Collection(plane, "ConfigMap");
    this.#secrets = new Collection(plane, "Secret");
    this.#widgets = new Collection(plane, "Widget", "example.com");
    this.#templates = new Collection(plane, "PodTemplate");
  }

  /** Returns the steps in their order, each with what it shows. */
  steps(kills: number): [claim: string, run: () => Promise<void> | void][] {
    return [
      ["kubeadm accepts the store as an external etcd", () => this.#kubeadm()],
      ["clients watch built-in and custom resources", () => this.#begin()],
      ["only clients with a certificate read a Secret", () => this.#secret()],
      ["the controllers create and collect pods", () => this.#controllers()],
      [`the store takes ${CONFIG_MAPS} ConfigMaps`, () => this.#fill()],
      ["the pages of a list show one revision", () => this.#pages()],
      [`the store takes ${UNRELATED_WRITES} other writes`, () => this.#churn()],
      ["the API server compacts the history", () => this.#compaction()],
      [`the leader is killed ${kills} times`, () => this.#kills(kills)],
      ["the controllers still work", () => this.#controllers()],
      ["the controller manager has kept its lease", () => this.#leaseKept()],
      ["no acknowledged write is lost", () => this.#nothingLost()],
      ["the watches of clients got every write", () => this.#clientWatches()],
      ["no watch of the API server has ended", () => this.#serverWatches()],
    ];
  }

  #kubeadm(): void {
    const output = preflight(this.#store);
    assertMatch(output, /validating the external etcd version[^]*Would pull/);
    assertEquals(output.match(/.*(WARNING|ERROR) ExternalEtcd.*/g), null);
  }

  async #begin(): Promise<void> {
    const plane = this.#plane;
    await plane.apply(CORE, { apiVersion: "v1", kind: "Namespace" });
    const group = "apiextensions.k8s.io/v1";
    const schema = {
      "type": "object",
      "x-kubernetes-preserve-unknown-fields": true,
    };
    await plane.apply(
      `/apis/${group}/customresourcedefinitions/widgets.example.com`,
      {
        apiVersion: group,
        kind: "CustomResourceDefinition",
        spec: {
          group: "example.com",
          scope: "Namespaced",
          names: { kind: "Widget", plural: "widgets" },
          versions: [{
            name: "v1",
            served: true,
            storage: true,
            schema: { openAPIV3Schema: schema },
          }],
        },
      },
    );
    await until(
      () => plane.list(this.#widgets.path).catch(() => false),
      { what: "list the custom resource", everyMs: 200 },
    );
    for (const kind of [this.#configMaps, this.#secrets, this.#widgets]) {
      this.#watches.set(kind, await plane.watch(kind.path));
    }
    await inParallel(
      WIDGETS,
      (at) => this.#widgets.write(`widget-${at}`, { spec: { at } }),
    );
    this.#cacheFills = await plane.cacheFills();
    this.#lease = await until(
      async () => (await plane.get(MANAGER_LEASE))?.spec,
      { what: "elect a controller manager", everyMs: 200 },
    );
  }

  async #secret(): Promise<void> {
    const password = "only for clients with a certificate";
    await this.#secrets.write("login", { stringData: { password } });
    const key = `${this.#secrets.folder}/login`;
    const clients = [
      ["a valid certificate", HOSTS.host, true],
      ["no certificate", undefined, false],
      ["the certificate of another authority", HOSTS.untrusted, false],
    ] as const;
    for (const [name, credentials, mayRead] of clients) {
      const client = clientWith(credentials);
      for (const value of await this.#store.readEverywhere(key, client)) {
        assertEquals(value.includes(password), mayRead, `with ${name}`);
      }
    }
  }

  /** A Deployment gets a ReplicaSet and pods, which disappear with it. */
  async #controllers(): Promise<void> {
    const plane = this.#plane;
    const path = `${APPS}/deployments/web`;
    const pods = (count: number) =>
      until(
        async () => (await plane.list(`${CORE}/pods`)).length === count,
        { what: `see ${count} pods`, everyMs: 200 },
      );
    await plane.apply(path, {
      apiVersion: "apps/v1",
      kind: "Deployment",
      spec: {
        replicas: 10,
        selector: { matchLabels: { app: "web" } },
        template: podOf("web"),
      },
    });
    await pods(10);
    await (await plane.request("DELETE", path)).arrayBuffer();
    await pods(0);
  }

  async #fill(): Promise<void> {
    const maps = this.#configMaps;
    const data = { text: "0123456789abcdef".repeat(LARGEST_BYTES / 16) };
    await maps.write("largest", { data });
    await inParallel(CONFIG_MAPS - 1, () => this.#update());
    const stored = await this.#plane.get(`${maps.path}/largest`);
    assert(stored?.data?.text === data.text, "The largest one is different");
  }

  /** The API server caches no events, so all their pages come from the store. */
  async #pages(): Promise<void> {
    const events = new Collection(this.#plane, "Event");
    const event = { involvedObject: { namespace: NAMESPACE } };
    await inParallel(EVENTS, (at) => events.write(`event-${at}`, event));
    for (const kind of [this.#configMaps, events]) {
      const expected = new Map(kind.latest);
      const name = [...expected.keys()].sort().at(-1) ?? "";
      let pages = 1;
      // Between the pages, change an object on the last one.
      const items = await this.#plane.list(kind.path, () => {
        const metadata = { name, labels: { pages: `${++pages}` } };
        return kind.write(name, { ...kind === events && event, metadata });
      });
      assert(pages > 1, `${kind.path} has only one page`);
      // The controllers write events, too.
      const own = items.filter(({ metadata }) => expected.has(metadata.name));
      assertEquals([own.length, versionsOf(own)], [expected.size, expected]);
    }
  }

  async #churn(): Promise<void> {
    await inParallel(
      UNRELATED_WRITES,
      (at) =>
        this.#templates.write(`template-${at % 500}`, {
          template: podOf(`app-${at}`),
        }),
    );
  }

  /**
   * Compacts away the last events of most watches, which then survive a
   * failover only thanks to progress notifications.
   */
  async #compaction(): Promise<void> {
    const revision = Math.max(...this.#configMaps.versions);
    for (const id of this.#store.ids) {
      await until(
        () => this.#store.hasCompacted(id, revision),
        { what: `see a compaction on member ${id}`, everyMs: 500 },
      );
    }
  }

  /** Every second kill happens under writes. */
  async #kills(count: number): Promise<void> {
    const store = this.#store;
    for (let kill = 0; kill < count; kill++) {
      const leader = await store.leader();
      if (kill % 2 === 0) await store.kill(leader);
      else await this.#killUnderWrites(leader);
      // Otherwise the old leader could win the election.
      await store.leader();
      await store.start(leader);
      await sleep(SETTLE_MS);
    }
  }

  async #killUnderWrites(leader: number): Promise<void> {
    let slowest = 0;
    await inParallel(UPDATES_PER_KILL, async (at) => {
      if (at === UPDATES_PER_KILL / 4) await this.#store.kill(leader);
      const began = performance.now();
      await this.#update();
      slowest = Math.max(slowest, performance.now() - began);
    });
    this.slowestMs.push(slowest);
  }

  /** Writes the ConfigMaps in turn, so no write hides the loss of a recent one. */
  #update(): Promise<void> {
    const at = this.#updates++;
    const data = { text: `${at} `.padEnd(1_000, "x") };
    return this.#configMaps.write(`map-${at % (CONFIG_MAPS - 1)}`, { data });
  }

  async #leaseKept(): Promise<void> {
    const read = async () => (await this.#plane.get(MANAGER_LEASE))?.spec;
    const { renewTime, ...lease } = await read() ?? {};
    assert(this.#plane.controllerManager.isRunning, "It has exited");
    assertEquals({ ...lease, renewTime }, { ...this.#lease, renewTime });
    await until(
      async () => (await read())?.renewTime !== renewTime,
      { what: "see a renewal", everyMs: 200 },
    );
  }

  async #nothingLost(): Promise<void> {
    for (const kind of [...this.#watches.keys(), this.#templates]) {
      const { folder, latest, path } = kind;
      assertEquals(versionsOf(await this.#plane.list(path)), latest, path);
      for (const id of this.#store.ids) {
        const stored = await this.#store.revisions(id, folder);
        assertEquals(stored, latest, `${folder} on member ${id}`);
      }
    }
  }

  async #clientWatches(): Promise<void> {
    // These watches were silent during all kills.
    await this.#secrets.write("last", {});
    await this.#widgets.write("last", {});
    for (const [{ path, versions }, watch] of this.#watches) {
      const expected = [...versions].sort((a, b) => a - b);
      await until(
        () =>
          watch.ending !== undefined ||
          watch.versions.at(-1) === expected.at(-1),
        { what: `see the last event of ${path}` },
      );
      assertEquals(watch.ending, undefined, path);
      assertEquals(watch.versions, expected, path);
    }
  }

  async #serverWatches(): Promise<void> {
    assert(this.#cacheFills.length > 0, "The metric is missing");
    assertEquals(
      {
        fills: await this.#plane.cacheFills(),
        log: (await Deno.readTextFile(this.#plane.apiServerLog)).split("\n")
          .filter((line) => WATCH_ENDED.test(line)),
      },
      { fills: this.#cacheFills, log: [] },
    );
  }
}

function podOf(app: string): object {
  return {
    metadata: { labels: { app } },
    spec: { containers: [{ name: "main", image: app }] },
  };
}

function versionsOf(items: readonly ApiObject[]): Map<string, number> {
  return new Map(
    items.map(({ metadata }) => [metadata.name, metadata.resourceVersion]),
  );
}

async function inParallel(
  count: number,
  work: (at: number) => Promise<void>,
): Promise<void> {
  let next = 0;
  await Promise.all(Array.from({ length: WRITERS }, async () => {
    while (next < count) await work(next++);
  }));
}
