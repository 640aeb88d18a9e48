/**
 * The settings of the server. Each name is a flag, a key in the configuration
 * file and, as `BALSA_<NAME>`, an environment variable. The help, the
 * completion and the types come from these schemas too.
 *
 * @module
 */
import * as z from "zod";
import { LOG_LEVELS } from "../util/log.ts";
import * as form from "./forms.ts";

/** Files with certificates, tokens and secrets. */
export const CREDENTIAL_FILES = z.object({
  "token-file": form.file.optional().describe(
    "file with the token that clients must send; must be the same on all members",
  ),
  "admin-token-file": form.file.optional().describe(
    "file with the token that operators must send; must be the same on all members",
  ),
  "http-tls-cert": form.file.optional().describe(
    "PEM-encoded certificate presented to clients; enables TLS on the etcd and admin ports",
  ),
  "http-tls-key": form.file.optional().describe(
    "PEM-encoded private key for --http-tls-cert",
  ),
  "client-ca": form.file.optional().describe(
    "PEM-encoded CA certificate for verifying clients; requires clients to present a certificate on the etcd and admin ports",
  ),
  "ca": form.file.optional().describe(
    "PEM-encoded CA certificate for verifying --http-tls-cert and wss:// connections to members (--tls-ca, or the system's CAs)",
  ),
  "secret-file": form.file.optional().describe(
    "file with the members' shared secret, at least 32 bytes; must be the same on all members",
  ),
  "tls-cert": form.file.optional().describe(
    "PEM-encoded certificate presented to other members; enables TLS between members",
  ),
  "tls-key": form.file.optional().describe(
    "PEM-encoded private key for --tls-cert",
  ),
  "tls-ca": form.file.optional().describe(
    "PEM-encoded CA certificate for verifying each member's --tls-cert",
  ),
});

/** Settings of `serve`, which runs one member. */
export const SETTINGS = z.object({
  "raft": form.raftAddress.optional().describe(
    "address at which other members reach this member (the address that --members lists for --id)",
  ),
  "members": form.members.optional().describe(
    "Raft addresses of the members, including their IDs if you use --id. A server without data contacts these addresses to bootstrap or join the cluster",
  ),
  "expect": form.count(1, form.MAX_MEMBERS).optional().describe(
    "number of servers that bootstrap the cluster; use this flag when --members is a single DNS name that resolves to all servers",
  ),
  "id": form.count(1).optional().describe(
    "ID of this member (chosen by the cluster)",
  ),
  "http": form.hostPort.optional().describe(
    "address of the admin port, which serves balsa, the dashboard, health checks and metrics; port 0 selects a free port (127.0.0.1:8001, or port 8000 + ID with --id)",
  ),
  "etcd": form.hostPort.prefault("127.0.0.1:2379").describe(
    "address for etcd clients; port 0 selects a free port",
  ),
  "etcd-advertise": form.reachableAddress.optional().describe(
    "address of this member in `etcdctl member list` (the --advertise host with the --etcd port)",
  ),
  "raft-listen": form.fixedAddress.optional().describe(
    "local address on which to accept connections from other members; useful behind NAT (same as --raft)",
  ),
  "member-names": form.memberNames.optional().describe(
    "host names and IP addresses that members may have, or *.DOMAIN; each member's --tls-cert must list its exact name (with --secret-file, any name that --tls-ca signs)",
  ),
  "insecure": form.onOff().describe(
    "let members of other accounts and hosts connect without --tls-cert or --secret-file, and allow admin requests on a server without tokens",
  ),
  "advertise": form.reachableAddress.optional().describe(
    "address at which operators reach the admin port; required if --http is 0.0.0.0 or [::] (same as --http)",
  ),
  "host-names": form.hostNames.optional().describe(
    "additional host names to accept in the Host header, which is checked unless --token-file is set (none on a loopback address, otherwise all)",
  ),
  "data": form.directory.optional().describe(
    "data directory of this member, created if missing (etcd-data/member, or etcd-data/member-ID with --id)",
  ),
  "join": form.onOff().describe(
    "never bootstrap a cluster; with --id, wait until an operator adds this member with `balsa add`",
  ),
  "moved": form.onOff().describe(
    "use the new addresses in --raft and --members after moving this member or the whole cluster",
  ),
  "recheck": form.count(1).optional().describe(
    "restart a member that stopped with `diverged` at the given log index. The member serves requests once its state has been verified against the other voters",
  ),
  "transport": form.choice("tcp", "http", "websocket").default("tcp").describe(
    "protocol between members; with websocket, members connect to each other's admin ports and their Raft addresses are ws:// or wss:// URLs",
  ),
  "timeout": form.time("100ms", "10m").optional().describe(
    "how long a request waits for a leader and a quorum (5s or three times --election-timeout, whichever is longer)",
  ),
  "election-timeout": form.time("200ms", "5s").prefault("1s").describe(
    "minimum time without a leader before a member starts an election",
  ),
  "deployment": form.name.default("etcd").describe(
    "name of the cluster; members of other clusters are refused",
  ),
  "snapshot-entries": form.count(1).default(100_000).describe(
    "number of entries between snapshots",
  ),
  "snapshot-trailing": form.count(0).default(10_000).describe(
    "number of log entries to keep after a snapshot so that slow followers can catch up",
  ),
  ...CREDENTIAL_FILES.shape,
  "history": form.history.default(10_000).describe(
    "number of changes to keep for watches and historical reads. With 'manual', the store keeps all changes until a client compacts them. If members have different values, the leader's value applies",
  ),
  "history-bytes": form.bytes("1MiB").prefault("256MiB").describe(
    "maximum total size of the old values kept in the history; if members have different values, the leader's value applies",
  ),
  "max-store-bytes": form.bytes("1MiB").optional().describe(
    "memory quota for the keys and values; by default a fifth of the container's or the server's memory beyond 300MiB. If members have different values, the leader's value applies",
  ),
  "etcd-max-request-bytes": form.bytes("1KiB", "10MiB").prefault("1.5MiB")
    .describe("maximum size of a request from an etcd client"),
  "etcd-progress-ms": form.time("100ms", "1440m").prefault("5s").describe(
    "time between progress notifications for idle etcd watches",
  ),
  "log-format": form.choice("text", "json").default("text").describe(
    "format of the log lines on standard error",
  ),
  "log-level": form.choice(...LOG_LEVELS).default("info").describe(
    "minimum severity to log",
  ),
  "segment-bytes": form.bytes("4KiB", "1GiB").prefault("64MiB").describe(
    "size of a log segment",
  ),
  "config": form.file.optional().describe(
    "JSON settings file that uses the flag names as keys",
  ),
  "autopilot": form.count(3).optional().describe(
    "number of voters to maintain. Autopilot replaces each lost voter with a learner and removes surplus members. Set this flag on all members (off)",
  ),
  "autopilot-after": form.time("10s").optional().describe(
    "how long a member must be unreachable before --autopilot replaces it (10m)",
  ),
  "autopilot-keep": form.memberIds.optional().describe(
    "learners that --autopilot neither promotes nor removes",
  ),
  "autopilot-dry-run": form.onOff().describe(
    "only log what --autopilot would do",
  ),
  "drain": form.time("0", "10m").prefault("1s").describe(
    "how long a member keeps serving requests during shutdown, while /readyz responds with 503",
  ),
  "exit-with-stdin": form.onOff().describe("stop when standard input ends"),
});

/** The other settings that each setting requires. */
export const NEEDS: {
  readonly [name in keyof typeof SETTINGS.shape]?:
    readonly (keyof typeof SETTINGS.shape)[];
} = {
  "http-tls-cert": ["http-tls-key"],
  "http-tls-key": ["http-tls-cert"],
  "client-ca": ["http-tls-cert"],
  "tls-cert": ["tls-key", "tls-ca"],
  "tls-key": ["tls-cert"],
  "tls-ca": ["tls-cert"],
  "member-names": ["tls-cert"],
  "autopilot-after": ["autopilot"],
  "autopilot-keep": ["autopilot"],
  "autopilot-dry-run": ["autopilot"],
};

/** The settings that cannot work with `--transport websocket`, and why. */
export const NOT_WITH_WEBSOCKET: {
  readonly [name in keyof typeof SETTINGS.shape]?: string;
} = {
  "raft-listen": "members connect to the port of --http",
  "tls-cert":
    "use --secret-file, and wss:// URLs with --http-tls-cert or a proxy",
  "client-ca":
    "members connect to the admin port, and have no client certificates",
  "expect": "a DNS name resolves to IP addresses, but members need URLs",
};
