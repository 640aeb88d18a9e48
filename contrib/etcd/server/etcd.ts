/**
 * Serves the etcd clients on the first group.
 *
 * @module
 */
import type { KvMachine } from "@balsa/raft/machines/kv";
import { parseOrNull } from "../client/members.ts";
import {
  EXIT,
  ExitError,
  hasAccess,
  messageOf,
  Throttle,
} from "../internal/server.ts";
import { EtcdServer } from "../etcd/server.ts";
import { fetchWithCa } from "@balsa/raft/tools";
import * as z from "zod";
import type { ServeConfig } from "../config/config.ts";
import { NO_ADMIN_TOKEN } from "../http/middleware.ts";
import { formatHostPort, SCHEME } from "../util/address.ts";
import type { Credentials } from "./credentials.ts";
import { listHostNames } from "./reachability.ts";
import type { KvGroup } from "../http/store.ts";
import { askMember, formatClusterId } from "../http/receiver.ts";

/** The route with which members ask each other for {@linkcode etcdUrl}. */
export const ETCD_PATH = "/etcd";

/** etcd's election timeout, which its clients are tuned for. */
const ETCD_ELECTION_MS = 1_000;
/** How long another member may take to respond. */
const RESPONSE_MS = 1_000;
/** How long a member's URL is cached. */
const KEEP_MS = 10_000;
const MAX_RESPONSE_BYTES = 10_000;

const responseSchema = z.object({ url: z.string().nullable() });

/** Dependencies of {@linkcode startEtcd}. */
export interface EtcdParts {
  readonly group: KvGroup;
  readonly machine: KvMachine;
  /** Receives the etcd server's URL and metrics. */
  readonly app: {
    etcdUrl: string | null;
    etcdMetrics?: (() => Promise<string>) | undefined;
    renderMetrics(): Promise<string>;
  };
  /** The address of this member for HTTP, with `https://` if it uses TLS. */
  readonly clientAddress: string;
  readonly credentials: Credentials;
  readonly maxConnections: number;
  readonly refusesAdmin: boolean;
  readonly warn: (line: string) => void;
}

/**
 * Starts the server if `--etcd` is set.
 *
 * @throws {ExitError} Code 4, if the server cannot listen on the address.
 */
export async function startEtcd(
  config: ServeConfig,
  { app, clientAddress, credentials, refusesAdmin, ...parts }: EtcdParts,
): Promise<EtcdServer | undefined> {
  const { deployment, etcd } = config;
  if (etcd === undefined) return undefined;
  const { tokens } = credentials;
  const urls = new MemberUrls(parts, credentials, deployment);
  // Throttle the log, because refused etcd clients keep reconnecting.
  const refusals = new Throttle((line) => parts.warn(line));
  const allows = (need: "client" | "admin") => (password: string) =>
    hasAccess(tokens, `Bearer ${password}`, need);
  try {
    const server = await EtcdServer.listen({
      ...parts,
      ...etcd,
      hostNames: await listHostNames(config, etcd),
      adminRefusal: refusesAdmin ? NO_ADMIN_TOKEN : undefined,
      timeoutMs: config.timeout,
      maxRequestBytes: config["etcd-max-request-bytes"],
      progressMs: config["etcd-progress-ms"],
      noLeaderMs: 3 * Math.max(config["election-timeout"], ETCD_ELECTION_MS),
      tls: credentials.http,
      clientCa: credentials.clientCa,
      onRefused: (address, reason) =>
        refusals.line(`refused a client of etcd at ${address}: ${reason}`),
      authenticate: tokens.client && allows("client"),
      authenticateAdmin: tokens.admin && allows("admin"),
      clientUrls: (member) => urls.get(member),
      metrics: () => app.renderMetrics(),
    });
    app.etcdMetrics = () => server.renderMetrics();
    const { hostname, protocol } = new URL(toHttpUrl(clientAddress));
    // etcd clients need the port, even if it is the default of the protocol.
    const address = config["etcd-advertise"] ?? `${hostname}:${server.port}`;
    app.etcdUrl = urls.own = `${protocol}//${address}`;
    return server;
  } catch (error) {
    throw new ExitError(
      EXIT.address,
      `Cannot listen on ${formatHostPort(etcd)} for etcd clients: ${
        messageOf(error)
      }`,
      error,
    );
  }
}

function toHttpUrl(clientAddress: string): string {
  return `${SCHEME.test(clientAddress) ? "" : "http://"}${clientAddress}`;
}

/** The URLs at which etcd clients reach the members. */
class MemberUrls {
  own = "";
  readonly #group: KvGroup;
  readonly #credentials: Credentials;
  readonly #deployment: string;
  readonly #warn: EtcdParts["warn"];
  readonly #known = new Map<number, {
    /** The last known URLs. */
    urls: string[];
    askedAt: number;
    /** Resolves when the member has responded or the time limit has passed. */
    responded?: Promise<void>;
  }>();

  constructor(
    { group, warn }: Pick<EtcdParts, "group" | "warn">,
    credentials: Credentials,
    deployment: string,
  ) {
    this.#deployment = deployment;
    this.#group = group;
    this.#warn = warn;
    this.#credentials = credentials;
  }

  async get(member: number): Promise<readonly string[]> {
    if (member === this.#group.id) return [this.own];
    const known = this.#known.get(member) ?? { urls: [], askedAt: -Infinity };
    const now = performance.now();
    if (now - known.askedAt >= KEEP_MS) {
      known.askedAt = now;
      this.#known.set(member, known);
      // If the member does not respond, its last URL is still the best answer.
      known.responded = this.#ask(member).then((urls) => {
        known.urls = urls;
      }, () => {});
    }
    if (known.urls.length === 0) await known.responded;
    return known.urls;
  }

  async #ask(member: number): Promise<string[]> {
    const { conf, members } = this.#group.status();
    const address = members.find(({ id }) => id === member)?.clientAddress;
    if (address === undefined || address === null) return [];
    const { ca, http, tokens } = this.#credentials;
    const { cert, key } = http?.() ?? {};
    const [token] = tokens.client?.() ?? [];
    const cluster = formatClusterId(conf.clusterId, this.#deployment);
    const url = `${toHttpUrl(address)}${ETCD_PATH}`;
    const response = await askMember(
      { id: member, cluster },
      url,
      async (url) => {
        const response = await fetchWithCa(url, {
          // --tls-ca alone does not ask for HTTPS. If this member serves HTTPS,
          // `cert` keeps the token from going to one that does not.
          ca: address.startsWith("https:") ? ca?.() : undefined,
          cert,
          key,
          headers: token === undefined
            ? {}
            : { authorization: `Bearer ${token}` },
          signal: AbortSignal.timeout(RESPONSE_MS),
        });
        if (response.status === 401) {
          this.#warn(
            `cannot tell etcd clients the URL of member ${member}, because that member refuses its credentials; --client-ca must trust --http-tls-cert, and --token-file must be the same`,
          );
        }
        return response;
      },
    );
    const { data } = responseSchema.safeParse(
      parseOrNull((await response.text()).slice(0, MAX_RESPONSE_BYTES)),
    );
    return data === undefined || data.url === null ? [] : [data.url];
  }
}
