/**
 * Runs one member from startup to shutdown.
 *
 * @module
 */
import { statfsSync } from "node:fs";
import { setInterval } from "node:timers";
import {
  isRaftError,
  RaftError,
  type RaftErrorCode,
  RaftHost,
  runAutopilot,
  type StopReason,
  type Transport,
} from "@balsa/raft";
import {
  type Catalog,
  type NamedGroupOptions,
  startCatalog,
} from "@balsa/raft/catalog";
import { DEFAULT_CONFIG } from "@balsa/raft/core";
import { exitCodeOf, shutDownOnSignal } from "@balsa/raft/member";
import { KvMachine, type KvOptions } from "@balsa/raft/machines/kv";
import { HttpTransport } from "@balsa/raft/transports/http";
import { TcpTransport, TlsCredentialsError } from "@balsa/raft/transports/tcp";
import {
  EXIT,
  type ExitCode,
  ExitError,
  messageOf,
  reservedConnections,
  sleep,
  usage,
} from "../internal/server.ts";
import type { KvGroup } from "../http/store.ts";
import { KvApp } from "./app.ts";
import { lacksAddress, type ServeConfig } from "../config/config.ts";
import { formatHostPort } from "../util/address.ts";
import {
  certificateEnd,
  type Credentials,
  readCredentials,
} from "./credentials.ts";
import { MAX_ENTRY_BYTES } from "../etcd/limits.ts";
import { startEtcd } from "./etcd.ts";
import { FIRST_GROUP } from "../http/group_stores.ts";
import { advertisedHosts } from "./certificate.ts";
import { MemberStorage } from "./member_storage.ts";
import { listen, type UpgradeHandler } from "../http/listen.ts";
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
/**
 * Share of client connections, excluding those reserved for health checks, that
 * watches and lock waiters may use. The rest stay free so that, for example, a
 * lock's holder can still connect.
 */
const WATCH_SHARE = 3 / 4;

/** Library errors that are caused by the data directory. */
const DATA_CODES: ReadonlySet<RaftErrorCode> = new Set<RaftErrorCode>([
  "locked",
  "identityMismatch",
  "corrupt",
  "unsupportedFormat",
  "storageFailed",
  "replacedDisk",
  "diverged",
]);

/** The parts of the server that run before its member. */
interface StartedHost {
  readonly host: RaftHost;
  readonly app: KvApp;
  /** Stops the server when a group other than the first has failed. */
  readonly fail: (reason: StopReason) => void;
  /** Resolves with the reason when the process must stop. */
  readonly asked: Promise<string>;
}

/**
 * Serves until a signal arrives or the member fails.
 *
 * @returns The exit code.
 * @throws {ExitError} If the member cannot start.
 */
export async function serve(
  config: ServeConfig,
  io: ProcessIo,
): Promise<ExitCode> {
  const { log } = io;
  log.settings = { format: config["log-format"], level: config["log-level"] };
  if (config.id !== undefined) log.fields = { member: config.id };
  // Listen for signals before the first await, so that an early signal does not
  // interrupt the start.
  const asked = stopRequested({ withStdin: config["exit-with-stdin"] });
  const shares = shareFiles(config.etcd !== undefined);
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
  const app = new KvApp({
    timeoutMs: config.timeout,
    deployment: config.deployment,
    hostNames: await listHostNames(config, config.http),
    refusesAdmin,
    tokens: credentials.tokens,
    maxWatches: Math.floor(
      (shares.clients - reservedConnections(shares.clients)) * WATCH_SHARE,
    ),
  });
  // Start HTTP first to resolve port 0, because other members need the actual
  // port for redirects.
  const server = await listen(config.http, app.fetch, {
    tls: credentials.http,
    clientCa: credentials.clientCa,
    maxConnections: shares.clients,
    maxWaiting: shares.waiting,
    serveWebSocket,
  }).catch((error) => {
    const where = formatHostPort(config.http);
    const message = `Cannot listen on ${where} for HTTP: ${messageOf(error)}`;
    throw new ExitError(EXIT.address, message, error);
  });
  const { connections } = server;
  app.metrics.add({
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
    read: () => freeBytes(config.data),
  }, {
    name: "balsa_kv_http_connections",
    type: "gauge",
    help: "Open client connections.",
    read: () => connections.open,
  }, {
    name: "balsa_kv_http_connections_closed_for_room_total",
    type: "counter",
    help:
      "Connections closed because of too many connections, requests or unread responses.",
    read: () => connections.evictedCount,
  });
  const http = formatHostPort(server.address);
  const { data: directory, id = null, "segment-bytes": segmentBytes } = config;
  const storage = new MemberStorage({ directory, segmentBytes }, id);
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
  app.serve(host);
  const undo = async (error: unknown) => {
    // Ignore cleanup errors, which would mask the original one.
    await host.stop().catch(() => {});
    await server.close(0);
    throw error;
  };
  let fail: (reason: StopReason) => void = () => {};
  const otherFailed = new Promise<StopReason>((resolve) => fail = resolve);
  const { catalog, machine } = await startMember(
    config,
    { app, asked, fail, host },
    io,
  ).catch(undo);
  const group = catalog.member;
  log.fields = { member: group.id };
  const warn = (line: string) => log.warn(`member ${group.id}: ${line}`);
  app.attach(catalog, machine);
  const etcd = await startEtcd(config, {
    app,
    clientAddress,
    credentials,
    group,
    machine,
    maxConnections: shares.etcd,
    refusesAdmin,
    warn,
  }).catch(undo);
  void compareHistory(group, machine, config.history === "manual", warn);
  if (config.autopilot !== undefined) {
    // The other groups mirror the first group's membership.
    void runAutopilot(group, {
      voters: config.autopilot,
      goneMs: config["autopilot-after"],
      keep: config["autopilot-keep"],
      dryRun: config["autopilot-dry-run"],
    });
  }
  if (config.moved) {
    log.info(
      `member ${group.id} moved to ${host.address}; if the other members are running, also run: kv move ${group.id}=${host.address}`,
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
    ...config.etcd && etcd ? [{ ...config.etcd, port: etcd.port }] : [],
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
  } else if (!config["exit-with-stdin"] && isUnprotected(credentials)) {
    log.info(
      `every local program, and every client of a local proxy, ${risk}; see --token-file`,
    );
  }
  const page = `${scheme || "http://"}${config.advertise ?? http}/`;
  // The launcher prints the address of the dashboard itself.
  if (!config["exit-with-stdin"]) log.info(`the dashboard is at ${page}`);
  const etcdPart = app.etcdUrl === null ? "" : ` etcd=${app.etcdUrl}`;
  io.out(`ready id=${group.id} http=${http} raft=${host.address}${etcdPart}`);
  const ending = new AbortController();
  const ended = Promise.race([asked, otherFailed]);
  void ended.then((reason) => ending.abort(reason));
  const reason = await Promise.race([ended, group.closed]);
  host.drain();
  connections.drain();
  if (typeof reason !== "string") {
    // Keep serving briefly, so that other members can learn why this one
    // stopped.
    await sleep(LAST_REPORT_MS);
  }
  const graceMs = config.timeout + HTTP_GRACE_MS;
  return await shutDownOnSignal(catalog, {
    signal: ending.signal,
    drainMs: typeof reason === "string" ? config.drain : 0,
    graceMs,
    exit: false,
    async close() {
      app.close();
      await etcd?.close();
      await server.close(graceMs);
    },
  });
}

/** Returns `NaN` if the directory does not exist yet. */
function freeBytes(directory: string): number {
  try {
    const { bavail, bsize } = statfsSync(directory);
    return bavail * bsize;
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

/** Returns the options of this host's member of a group. */
function memberOptions(config: ServeConfig, number: number): NamedGroupOptions {
  return {
    limits: {
      timeoutMs: config.timeout,
      // Watches use the machine's own history, and not the change feed.
      maxFeedEvents: 0,
      // Another member may accept larger etcd requests than this one.
      maxEntryBytes: MAX_ENTRY_BYTES,
    },
    tuning: {
      // Most servers have only this group, and heartbeats make it fail over sooner.
      quiesceTicks: number === FIRST_GROUP ? 0 : undefined,
      leaseReads: config["lease-reads"],
    },
    snapshots: {
      entries: config["snapshot-entries"],
      trailing: config["snapshot-trailing"],
    },
    recovery: { recheck: config.recheck?.[number] },
  };
}

/** Tells the operator how to restart a group that has diverged. */
function withAdvice(error: RaftError, group: number | string): RaftError {
  const { code, index, message } = error;
  const advice = `add ${group}=${index} to --recheck`;
  return new RaftError(code, `${message}: ${advice}`, { index });
}

interface StartedMember {
  readonly catalog: Catalog<KvGroup>;
  /** The machine of the first group. */
  readonly machine: KvMachine;
}

async function startMember(
  config: ServeConfig,
  { app, asked, fail, host }: StartedHost,
  io: ProcessIo,
): Promise<StartedMember> {
  const { id, join, members, moved } = config;
  let ownId = id;
  const waiting = new AbortController();
  void asked.then((reason) =>
    waiting.abort(
      new ExitError(
        EXIT.ok,
        `Stopped before the member has joined the cluster: ${reason}`,
      ),
    )
  );
  const newMachine = (history: KvOptions["history"]) =>
    new KvMachine({
      history,
      historyBytes: config["history-bytes"],
      maxBytes: config["max-store-bytes"],
      shareValues: true,
    });
  try {
    const machine = newMachine(config.history);
    const catalog = await startCatalog(host, {
      id,
      // With `--id` and `--join`, the list only supplies this member's address.
      members: id !== undefined && join && !moved ? undefined : members,
      join: join && (id === undefined || !moved),
      signal: waiting.signal,
      ...memberOptions(config, FIRST_GROUP),
      machine,
      // No manual compaction here, because etcd clients reach only the first
      // group.
      newMachine: () =>
        newMachine(config.history === "manual" ? undefined : config.history),
      groupOptions: (name) => memberOptions(config, Number(name)),
      onStart(group) {
        const { member, name } = group;
        app.attachGroup(group);
        void member.closed.then((reason) => {
          if (reason.code === "stopped" || reason.code === "removed") return;
          fail({ ...reason, message: `group ${name}: ${reason.message}` });
        });
      },
      onProblem({ cause, name }) {
        // Only divergence is fatal, because a retry cannot fix it.
        if (name === null || !isRaftError(cause, "diverged")) return;
        const error = withAdvice(cause, name);
        const { code, message } = error;
        io.log.error(`member ${ownId} failed: ${code}: ${message}`, {
          code,
        });
        fail(error);
      },
    });
    ownId = catalog.member.id;
    return { catalog, machine };
  } catch (error) {
    const isDiverged = isRaftError(error, "diverged");
    throw startError(
      isDiverged ? withAdvice(error, FIRST_GROUP) : error,
      config,
    );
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
    maxInbound: Math.floor(files * 2 / 3),
    maxHalfOpen: Math.min(Math.floor(files / 3), 64),
  };
  if (config.transport === "websocket") return webSocketTransport(shared, ca);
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
  if (isRaftError(error, "unreachable")) {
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
