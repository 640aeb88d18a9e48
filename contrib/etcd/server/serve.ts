/**
 * Runs one member from startup to shutdown.
 *
 * @module
 */
import { setInterval } from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";
import {
  isRaftError,
  type RaftErrorCode,
  RaftHost,
  runAutopilot,
  type Transport,
} from "@balsa/raft";
import { DEFAULT_CONFIG } from "@balsa/raft/core";
import { shutDownOnSignal } from "@balsa/raft/member";
import { KvMachine } from "@balsa/raft/machines/kv";
import { HttpTransport } from "@balsa/raft/transports/http";
import { TcpTransport, TlsCredentialsError } from "@balsa/raft/transports/tcp";
import {
  type CliExitCode,
  EXIT,
  exitCodeOf,
  ExitError,
  formatCommandLine,
  formatHostPort,
  usage,
} from "../internal.ts";
import type { KvGroup } from "../etcd/store.ts";
import { AdminPort } from "./admin.ts";
import { messageOf } from "../util/errors.ts";
import { lacksAddress, type ServeConfig } from "../config/config.ts";
import {
  certificateEnd,
  type Credentials,
  readCredentials,
} from "./credentials.ts";
import { MAX_ENTRY_BYTES } from "../etcd/limits.ts";
import { startEtcd } from "./etcd.ts";
import { advertisedHosts } from "./certificate.ts";
import { GROUP, MemberStorage } from "./member_storage.ts";
import { listen } from "../http/listen.ts";
import type { UpgradeHandler } from "../http/upgrades.ts";
import type { Log } from "../util/log.ts";
import {
  type ProcessIo,
  shareFiles,
  stopRequested,
} from "../util/process_io.ts";
import { compareHistory } from "./history.ts";
import {
  findOpenAddresses,
  isUnprotected,
  isUnreachable,
  listHostNames,
  refuseInsecure,
} from "./reachability.ts";
import { webSocketTransport } from "./websocket.ts";

/** Polling interval for the credential files. */
const CHECK_FILES_MS = 1_000;
/**
 * How long a stopping server waits for unfinished requests, in addition to the
 * request timeout.
 */
const HTTP_GRACE_MS = 1_000;
/**
 * How long a failed member keeps responding. Dashboards poll once per second.
 */
const LAST_REPORT_MS = 1_500;

/** Library errors that are caused by the data directory. */
const DATA_CODES: ReadonlySet<RaftErrorCode> = new Set<RaftErrorCode>([
  "locked",
  "identityMismatch",
  "corrupt",
  "unsupportedFormat",
  "storageFailed",
  "replacedDisk",
  "diverged",
  "logConflict",
]);

/**
 * Serves until a signal arrives or the member fails.
 *
 * @returns The exit code.
 * @throws {ExitError} If the member cannot start.
 */
export async function serve(
  config: ServeConfig,
  io: ProcessIo,
): Promise<CliExitCode> {
  const { log } = io;
  if (config.id !== undefined) log.fields = { member: config.id };
  // Listen for signals before the first await, so that an early signal does not
  // interrupt the start.
  const asked = stopRequested({ withStdin: config["exit-with-stdin"] });
  const shares = shareFiles();
  const credentials = readCredentials(
    config,
    (line, level) => log[level](`the member ${line}`),
    advertisedHosts(config),
  );
  await credentials.readChanged();
  const { serveWebSocket, transport } = makeTransport(
    config,
    credentials,
    shares.peers,
  );
  setInterval(credentials.readChanged, CHECK_FILES_MS).unref();
  // A loopback address is no protection, because a proxy may expose it.
  const refusesAdmin = isUnprotected(credentials) && !config.insecure;
  const admin = new AdminPort({
    timeoutMs: config.timeout,
    hostNames: await listHostNames(config, config.http),
    refusesAdmin,
    tokens: credentials.tokens,
  });
  // Listen first to resolve port 0, because the host announces this address.
  const server = await listen(config.http, admin.fetch, {
    tls: credentials.http,
    clientCa: credentials.clientCa,
    maxConnections: shares.admin,
    maxWaiting: shares.waiting,
    serveWebSocket,
  }).catch((error) => {
    const where = formatHostPort(config.http);
    const message = `Cannot listen on ${where} for HTTP: ${messageOf(error)}`;
    throw new ExitError(EXIT.address, message, error);
  });
  const { data: directory, id = null, "segment-bytes": segmentBytes } = config;
  const storage = new MemberStorage({ directory, segmentBytes }, id);
  const ports = [server.connections];
  admin.metrics.add({
    name: "balsa_kv_log_lines_dropped_total",
    type: "counter",
    help: "Log lines that were dropped because standard error was too slow.",
    read: () => io.droppedLines,
  }, {
    name: "balsa_kv_certificate_expiry_timestamp_seconds",
    type: "gauge",
    help:
      "Earliest expiry time of any certificate, or 0 if there are no certificates.",
    read: () => certificateEnd(credentials, transport) / 1000,
  }, {
    name: "balsa_kv_disk_free_bytes",
    type: "gauge",
    help: "Free space on the disk of the data directory.",
    read: () => freeBytes(storage),
  }, {
    name: "balsa_kv_http_connections",
    type: "gauge",
    help: "Open connections on the etcd and admin ports.",
    read: () => ports.reduce((sum, { open }) => sum + open, 0),
  }, {
    name: "balsa_kv_http_connections_closed_for_room_total",
    type: "counter",
    help:
      "Connections closed because of too many connections, requests or unread responses.",
    read: () => ports.reduce((sum, { evictedCount }) => sum + evictedCount, 0),
  });
  const http = formatHostPort(server.address);
  const scheme = credentials.http === undefined ? "" : "https://";
  const clientAddress = `${scheme}${config.advertise ?? http}`;
  const host = await startHost(config, {
    clientAddress,
    storage,
    transport,
    log,
  }).catch(async (error) => {
    await server.close(0);
    throw error;
  });
  admin.serve(host);
  const undo = async (error: unknown) => {
    // Ignore cleanup errors, which would mask the original one.
    await host.stop().catch(() => {});
    await server.close(0);
    throw error;
  };
  const kvOptions = {
    history: config.history,
    historyBytes: config["history-bytes"],
    shareValues: true, // Internal: see `InternalKvOptions`.
  };
  const machine = new KvMachine(kvOptions);
  const group = await startMember(config, host, machine, asked).catch(undo);
  log.fields = { member: group.id };
  const warn = (line: string) => log.warn(`member ${group.id}: ${line}`);
  const adminUrl = `${scheme || "http://"}${config.advertise ?? http}/`;
  const { server: etcd, url: etcdUrl } = await startEtcd(config, {
    adminUrl,
    credentials,
    group,
    machine,
    maxConnections: shares.etcd,
    maxWaiting: shares.waiting,
    metrics: () => admin.renderMetrics(),
    refusesAdmin,
    warn,
  }).catch(undo);
  ports.push(etcd.connections);
  admin.metrics.include(() => etcd.renderMetrics());
  void compareHistory(group, machine, config.history === "manual", warn);
  if (config.autopilot !== undefined) {
    void runAutopilot(group, {
      voters: config.autopilot,
      goneMs: config["autopilot-after"],
      keep: config["autopilot-keep"],
      dryRun: config["autopilot-dry-run"],
    });
  }
  if (config.moved) {
    log.info(
      `member ${group.id} moved to ${host.address}; if the other members are running, also run: ${
        formatCommandLine("move", [`${group.id}=${host.address}`])
      }`,
    );
  }
  if (
    config["raft-listen"] === undefined &&
    await isUnreachable(config, host.address)
  ) {
    log.warn(
      `member ${group.id} listens at ${host.address}, a loopback address that other hosts cannot reach; see --raft-listen`,
    );
  }
  const open = await findOpenAddresses(credentials, [
    server.address,
    { ...config.etcd, port: etcd.port },
  ]);
  const risk = `can change all data${
    refusesAdmin ? "" : " and remove members"
  }`;
  if (open.length > 0) {
    warn(
      `anyone who can reach ${
        open.join(" or ")
      } ${risk}; see --token-file and --client-ca`,
    );
  } else if (isUnprotected(credentials)) {
    log.info(
      `every local program, and every client of a local proxy, ${risk}; see --token-file`,
    );
  }
  log.info(`the dashboard is at ${adminUrl}`);
  io.out(
    `ready id=${group.id} http=${http} raft=${host.address} etcd=${etcdUrl}`,
  );
  const reason = await Promise.race([asked, group.closed]);
  host.drain();
  server.connections.drain();
  if (typeof reason !== "string") {
    // Keep serving briefly, so that other members can learn why this one
    // stopped.
    await sleep(LAST_REPORT_MS);
  }
  const graceMs = config.timeout + HTTP_GRACE_MS;
  return await shutDownOnSignal(host, {
    signal: AbortSignal.abort(reason),
    drainMs: typeof reason === "string" ? config.drain : 0,
    graceMs,
    exit: false,
    async close() {
      await etcd.close();
      await server.close(graceMs);
    },
  });
}

/** Returns `NaN` if the directory does not exist yet. */
function freeBytes(storage: MemberStorage): number {
  try {
    return storage.space()?.freeBytes ?? NaN;
  } catch {
    return NaN;
  }
}

async function startHost(
  config: ServeConfig,
  parts: {
    readonly clientAddress: string;
    readonly storage: MemberStorage;
    readonly transport: Transport;
    readonly log: Log;
  },
): Promise<RaftHost> {
  try {
    return await RaftHost.start({
      limits: { maxStateBytes: config["max-store-bytes"] },
      deployment: config.deployment,
      tuning: {
        tickMs: Math.round(
          config["election-timeout"] / DEFAULT_CONFIG.electionTicks,
        ),
      },
      address: config.raft,
      recovery: { moved: config.moved },
      ...parts,
    });
  } catch (error) {
    if (error instanceof TlsCredentialsError) {
      throw usage(
        `${error.message}. Check --tls-cert, --tls-ca and --member-names`,
      );
    }
    if (error instanceof RangeError && config.raft === undefined) {
      // After `force-new-cluster`, only the log contains the new address.
      const { hasData } = parts.storage;
      throw lacksAddress(config, hasData ? "withoutAddress" : "empty");
    }
    throw startError(error, config);
  }
}

/** @param asked Resolves with the reason when the process must stop. */
async function startMember(
  config: ServeConfig,
  host: RaftHost,
  machine: KvMachine,
  asked: Promise<string>,
): Promise<KvGroup> {
  const { id, join, members, moved } = config;
  const waiting = new AbortController();
  void asked.then((reason) =>
    waiting.abort(
      new ExitError(
        EXIT.ok,
        `Stopped before the member joined the cluster: ${reason}`,
      ),
    )
  );
  try {
    return await host.startGroup({
      group: GROUP,
      id,
      // With `--id` and `--join`, the list only supplies this member's address.
      members: id !== undefined && join && !moved ? undefined : members,
      join: join && (id === undefined || !moved),
      signal: waiting.signal,
      machine,
      limits: {
        timeoutMs: config.timeout,
        // Watches use the machine's own history, and not the change feed.
        maxFeedEvents: 0,
        // Another member may accept larger requests than this one.
        maxEntryBytes: MAX_ENTRY_BYTES,
      },
      // Heartbeats make an idle group fail over sooner.
      tuning: { quiesceTicks: 0 },
      snapshots: {
        entries: config["snapshot-entries"],
        trailing: config["snapshot-trailing"],
      },
      recovery: { recheck: config.recheck },
    });
  } catch (error) {
    throw startError(error, config);
  }
}

/**
 * Creates the transport. One third of `files` remains for outbound connections.
 */
function makeTransport(
  config: ServeConfig,
  { ca, secret, tls }: Credentials,
  files: number,
): { transport: Transport; serveWebSocket?: UpgradeHandler } {
  const shared = {
    ...secret && { secret },
    insecure: config.insecure,
    tuning: {
      maxInbound: Math.floor(files * 2 / 3),
      maxHalfOpen: Math.min(Math.floor(files / 3), 64),
    },
  };
  if (config.transport === "websocket") return webSocketTransport(shared, ca);
  if (tls && !secret && !config["member-names"] && !config.insecure) {
    throw usage(
      "Cannot use --tls-cert without --member-names or --secret-file: any host with a certificate from --tls-ca could join and read the data",
    );
  }
  const options = {
    ...shared,
    tls,
    ...config["member-names"] && { memberNames: config["member-names"] },
    listen: config["raft-listen"],
  };
  const transport = config.transport === "tcp"
    ? new TcpTransport(options)
    : new HttpTransport(options);
  if (tls !== undefined || secret !== undefined || config.insecure) {
    return { transport };
  }
  // The address may come from the data directory, so it is not known earlier.
  const start = transport.start.bind(transport);
  transport.start = async (identity, handler) => {
    await refuseInsecure(config["raft-listen"] ?? identity.address);
    await start(identity, handler);
  };
  return { transport };
}

function startError(error: unknown, config: ServeConfig): ExitError {
  if (error instanceof ExitError) return error;
  const message = messageOf(error);
  if (isRaftError(error) && DATA_CODES.has(error.code)) {
    return new ExitError(
      error.code === "locked" ? EXIT.data : exitCodeOf(error),
      `Cannot use the data directory ${config.data}: ${message}${
        error.code === "identityMismatch"
          ? ". Check --data, --id and --deployment"
          : ""
      }`,
      error,
    );
  }
  if (isRaftError(error, "listenFailed")) {
    return new ExitError(
      EXIT.address,
      `Cannot serve other members: ${message}. To listen at another address, use --raft-listen`,
      error,
    );
  }
  if (error instanceof RangeError) {
    return usage(`${message}. Check --members and --join`);
  }
  return new ExitError(EXIT.failed, `Cannot start the member: ${message}`);
}
