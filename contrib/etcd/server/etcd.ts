/**
 * Opens the port for etcd clients.
 *
 * @module
 */
import type { KvMachine } from "@balsa/raft/machines/kv";
import type { ServeConfig } from "../config/config.ts";
import { EtcdServer } from "../etcd/server.ts";
import type { KvGroup } from "../etcd/store.ts";
import {
  EXIT,
  ExitError,
  formatHostPort,
  hasAccess,
  Throttle,
} from "../internal.ts";
import { messageOf } from "../util/errors.ts";
import { NO_ADMIN_TOKEN } from "./admin.ts";
import type { Credentials } from "./credentials.ts";
import { listHostNames } from "./reachability.ts";

/** The request with which members ask each other for their URL. */
const URL_REQUEST = "etcdUrl";
/** etcd's election timeout, which its clients are tuned for. */
const ETCD_ELECTION_MS = 1_000;
/** How long another member may take to respond. */
const RESPONSE_MS = 1_000;
/** How long a member's URL is cached. */
const KEEP_MS = 10_000;

/** Dependencies of {@linkcode startEtcd}. */
export interface EtcdParts {
  readonly group: KvGroup;
  readonly machine: KvMachine;
  /** The URL at which operators reach the admin port. */
  readonly adminUrl: string;
  readonly credentials: Pick<Credentials, "clientCa" | "http" | "tokens">;
  readonly maxConnections: number;
  readonly maxWaiting: number;
  /** Returns the text of `/metrics`. */
  readonly metrics: () => Promise<string>;
  readonly refusesAdmin: boolean;
  readonly warn: (line: string) => void;
}

/**
 * Starts the server, and returns it with the URL at which clients reach it.
 *
 * @throws {ExitError} Code 4, if the server cannot listen on the address.
 */
export async function startEtcd(
  config: ServeConfig,
  { adminUrl, credentials, refusesAdmin, warn, ...parts }: EtcdParts,
): Promise<{ server: EtcdServer; url: string }> {
  const { etcd } = config;
  const { tokens } = credentials;
  const urls = new MemberUrls(parts.group);
  // Throttle the log, because refused etcd clients keep reconnecting.
  const refusals = new Throttle(warn);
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
        refusals.line(`refused an etcd client at ${address}: ${reason}`),
      authenticate: tokens.client && allows("client"),
      authenticateAdmin: tokens.admin && allows("admin"),
      clientUrls: (member) => urls.get(member),
    });
    const { hostname, protocol } = new URL(adminUrl);
    // etcd clients need the port, even if it is the default of the protocol.
    const address = config["etcd-advertise"] ?? `${hostname}:${server.port}`;
    const url = `${protocol}//${address}`;
    urls.publish(url);
    return { server, url };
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

/** The URLs at which etcd clients reach the members. */
class MemberUrls {
  #own = "";
  readonly #group: KvGroup;
  readonly #known = new Map<number, {
    /** The last known URLs. */
    urls: string[];
    askedAt: number;
    /** Resolves when the member has responded or the time limit has passed. */
    responded?: Promise<void>;
  }>();

  constructor(group: KvGroup) {
    this.#group = group;
  }

  /** Sets the URL of this member, and tells it to the members that ask. */
  publish(url: string): void {
    this.#own = url;
    this.#group.host.respond(URL_REQUEST, () => url);
  }

  async get(member: number): Promise<readonly string[]> {
    if (member === this.#group.id) return [this.#own];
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
    const { host } = this.#group;
    const found = this.#group.status().members.find(({ id }) => id === member);
    if (found === undefined) return [];
    const wait = { timeoutMs: RESPONSE_MS };
    const url = await host.request(found.address, URL_REQUEST, null, wait);
    return typeof url === "string" ? [url] : [];
  }
}
