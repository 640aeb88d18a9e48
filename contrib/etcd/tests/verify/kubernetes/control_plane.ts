/**
 * The programs of Kubernetes, and a client of the API server.
 *
 * @module
 */
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import process from "node:process";
import * as z from "zod";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { until } from "../../../../../tests/support/waiting.ts";
import { TestProcess } from "../../../../../tests/support/e2e/process.ts";
import { clientWith, loggingTo, type Store, untilHealthy } from "./store.ts";

/** The API server keeps the history of one to two such intervals. */
const COMPACTION_INTERVAL = "20s";
const TOKEN = "token-of-the-tests";
const PAGE_SIZE = 250;

const objectSchema = z.object({
  metadata: z.object({ name: z.string(), resourceVersion: z.coerce.number() }),
  data: z.record(z.string(), z.string()).optional(),
  spec: z.record(z.string(), z.unknown()).optional(),
});
const pageSchema = z.object({
  metadata: z.object({
    resourceVersion: z.string(),
    continue: z.string().default(""),
  }),
  items: z.array(objectSchema),
});
const eventSchema = z.object({ type: z.string(), object: z.unknown() });

/** The parts of an object that the checks need. */
export interface ApiObject {
  readonly metadata: {
    readonly name: string;
    readonly resourceVersion: number;
  };
  readonly data?: Readonly<Record<string, string>> | undefined;
  readonly spec?: Readonly<Record<string, unknown>> | undefined;
}

/** What a client has seen of a collection since it began to watch. */
export interface ClientWatch {
  /** The resource versions of the events, in the order of their arrival. */
  readonly versions: number[];
  /** Why the watch has ended, if it has. */
  ending?: string;
}

/** An API server and a controller manager. */
export class ControlPlane {
  /** The file with the output of the API server. */
  readonly apiServerLog: string;
  readonly controllerManager: TestProcess;
  readonly #url: string;
  readonly #client = clientWith();

  private constructor(url: string, log: string, manager: TestProcess) {
    this.#url = url;
    this.apiServerLog = log;
    this.controllerManager = manager;
  }

  /** Resolves when the API server is ready. The output goes to `logs`. */
  static async start(store: Store, logs: string): Promise<ControlPlane> {
    const { ca, cert, key } = store.files;
    const [port] = await freePorts(1);
    const url = `https://127.0.0.1:${port}`;
    const log = join(logs, "kube-apiserver.log");
    const apiServer = new TestProcess([
      "kube-apiserver",
      `--etcd-servers=${store.urls}`,
      `--etcd-cafile=${ca}`,
      `--etcd-certfile=${cert}`,
      `--etcd-keyfile=${key}`,
      `--etcd-compaction-interval=${COMPACTION_INTERVAL}`,
      "--bind-address=127.0.0.1",
      `--secure-port=${port}`,
      // The service `kubernetes` refuses a loopback address. Nothing uses it.
      "--advertise-address=192.0.2.1",
      "--service-cluster-ip-range=10.96.0.0/16",
      `--tls-cert-file=${cert}`,
      `--tls-private-key-file=${key}`,
      `--token-auth-file=${fileWith(`${TOKEN},admin,1,system:masters`)}`,
      "--authorization-mode=RBAC",
      `--service-account-issuer=${url}`,
      `--service-account-key-file=${cert}`,
      `--service-account-signing-key-file=${key}`,
    ], loggingTo(log));
    const client = clientWith();
    await untilHealthy(
      apiServer,
      () => fetch(`${url}/readyz`, { client }),
      log,
    );
    const config = JSON.stringify({
      "clusters": [{
        name: "test",
        cluster: { "server": url, "certificate-authority": ca },
      }],
      "users": [{ name: "test", user: { token: TOKEN } }],
      "contexts": [{
        name: "test",
        context: { cluster: "test", user: "test" },
      }],
      "current-context": "test",
    });
    const manager = new TestProcess([
      "kube-controller-manager",
      `--kubeconfig=${fileWith(config)}`,
      "--secure-port=0",
      // This one would add a ConfigMap that the checks do not expect.
      "--controllers=*,-root-ca-certificate-publisher-controller",
      `--flex-volume-plugin-dir=${temporaryDirectory()}`,
    ], loggingTo(join(logs, "kube-controller-manager.log")));
    return new ControlPlane(url, log, manager);
  }

  /**
   * Sends an idempotent request, retrying on server errors as Kubernetes
   * clients do.
   */
  async request(
    method: string,
    path: string,
    body?: object,
  ): Promise<Response> {
    return await until(async () => {
      const response = await fetch(`${this.#url}${path}`, {
        method,
        headers: {
          "authorization": `Bearer ${TOKEN}`,
          "content-type": "application/apply-patch+yaml",
        },
        body: body === undefined ? null : JSON.stringify(body),
        client: this.#client,
      });
      if (response.ok || response.status === 404) return response;
      const text = await response.text();
      if (response.status >= 500 || response.status === 429) return false;
      throw new Error(`Cannot ${method} ${path}: ${text}`);
    }, { what: `${method} ${path}`, everyMs: 100 });
  }

  /** Creates or updates an object, and returns its resource version. */
  async apply(path: string, object: object): Promise<number> {
    const target = `${path}?fieldManager=test&force=true`;
    const body = { metadata: { name: basename(path) }, ...object };
    const response = await this.request("PATCH", target, body);
    return objectSchema.parse(await response.json()).metadata.resourceVersion;
  }

  /** Reads an object from the store, and not from the API server's cache. */
  async get(path: string): Promise<ApiObject | undefined> {
    const response = await this.request("GET", path);
    const body = await response.json();
    return response.ok ? objectSchema.parse(body) : undefined;
  }

  /** Reads a collection page by page. Calls `between` after each page. */
  async list(
    path: string,
    between: () => Promise<unknown> = () => Promise.resolve(),
  ): Promise<ApiObject[]> {
    const items: ApiObject[] = [];
    for (let token = "";; await between()) {
      const query = `limit=${PAGE_SIZE}&continue=${token}`;
      const response = await this.request("GET", `${path}?${query}`);
      const page = pageSchema.parse(await response.json());
      items.push(...page.items);
      token = page.metadata.continue;
      if (token === "") return items;
    }
  }

  /** Watches a collection. Unlike an informer, never reconnects. */
  async watch(path: string): Promise<ClientWatch> {
    const query = "watch=true&timeoutSeconds=86400";
    const { body } = await this.request("GET", `${path}?${query}`);
    const watch: ClientWatch = { versions: [] };
    const follow = async () => {
      let rest = "";
      for await (
        const text of body?.pipeThrough(new TextDecoderStream()) ?? []
      ) {
        const lines = (rest + text).split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) {
          const { object, type } = eventSchema.parse(JSON.parse(line));
          if (type === "ERROR") return line;
          const { metadata } = objectSchema.parse(object);
          watch.versions.push(metadata.resourceVersion);
        }
      }
      return "the API server has closed it";
    };
    void follow().catch(String).then((ending) => watch.ending = ending);
    return watch;
  }

  /**
   * Returns the metrics that count, for each resource, how often the API server
   * has filled its cache. It does so again whenever its watch on the store ends.
   */
  async cacheFills(): Promise<string[]> {
    const metrics = await (await this.request("GET", "/metrics")).text();
    return metrics.match(/^apiserver_watch_cache_initializations_total.*/gm) ??
      [];
  }
}

/**
 * Returns the output of kubeadm's preflight checks. All of them only warn,
 * because most are about this host, which is not meant to become a node.
 */
export function preflight({ files, urls }: Store): string {
  const { ca: caFile, cert: certFile, key: keyFile } = files;
  const kubeadm = (...args: string[]) =>
    spawnSync("kubeadm", args, {
      encoding: "utf8",
      env: { ...process.env, KUBEADM_INIT_DRYRUN_DIR: temporaryDirectory() },
    });
  const config = JSON.stringify({
    apiVersion: "kubeadm.k8s.io/v1beta4",
    kind: "ClusterConfiguration",
    // Without a version, kubeadm asks the internet for the latest one.
    kubernetesVersion: kubeadm("version", "--output=short").stdout.trim(),
    etcd: { external: { endpoints: urls, caFile, certFile, keyFile } },
  });
  const { stderr, stdout } = kubeadm(
    ...["init", "phase", "preflight", "--dry-run", "--v=1"],
    ...["--ignore-preflight-errors=all", `--config=${fileWith(config)}`],
  );
  return stderr + stdout;
}

function fileWith(text: string): string {
  const path = join(temporaryDirectory(), "file");
  writeFileSync(path, text);
  return path;
}
