/**
 * The flags of the servers. Each name is also a key in the configuration file
 * and, as `BALSA_<NAME>`, an environment variable. `config.ts` checks the values.
 *
 * @module
 */
import type { FlagSpec } from "@balsa/raft/internal/cli";

const SHARED: readonly FlagSpec[] = [
  {
    name: "transport",
    value: "tcp|http",
    help: "protocol between members (tcp)",
  },
  {
    name: "timeout",
    value: "TIME",
    help:
      "how long a request waits for a leader and a quorum (5s, or three times --election-timeout)",
  },
  {
    name: "election-timeout",
    value: "TIME",
    help:
      "shortest time without a leader after which a member starts an election (500ms)",
  },
  {
    name: "deployment",
    value: "NAME",
    help: "name of the cluster; members of other clusters are refused (kv)",
  },
  {
    name: "lease-reads",
    help:
      "serve lease reads without a message round; must be equal on all members",
  },
  {
    name: "snapshot-entries",
    value: "N",
    help: "number of entries between snapshots (100000)",
  },
  {
    name: "snapshot-trailing",
    value: "N",
    help: "entries to keep below a snapshot for slow followers (10000)",
  },
  {
    name: "token-file",
    value: "FILE",
    help:
      "file with the token that clients must send; must be equal on all members (none)",
  },
  {
    name: "admin-token-file",
    value: "FILE",
    help:
      "file with the token that operators must send; must be equal on all members (none)",
  },
  {
    name: "http-tls-cert",
    value: "FILE",
    help: "certificate for clients, in PEM; turns on HTTPS (none)",
  },
  {
    name: "http-tls-key",
    value: "FILE",
    help: "private key of --http-tls-cert, in PEM",
  },
  {
    name: "ca",
    value: "FILE",
    help:
      "authorities of the members' --http-tls-cert, in PEM (--tls-ca, or those of the system)",
  },
  {
    name: "secret-file",
    value: "FILE",
    help:
      "file with the secret of the members, at least 32 bytes; must be equal on all members (none)",
  },
  {
    name: "tls-cert",
    value: "FILE",
    help:
      "certificate of this member for other members, in PEM; turns on TLS between members (none)",
  },
  {
    name: "tls-key",
    value: "FILE",
    help: "private key of --tls-cert, in PEM",
  },
  {
    name: "tls-ca",
    value: "FILE",
    help: "authorities of the members' --tls-cert, in PEM",
  },
  {
    name: "history",
    value: "N",
    help:
      "changes to keep for watches and reads of the past; must be equal on all members (10000)",
  },
  {
    name: "history-bytes",
    value: "N",
    help:
      "limit for the size of the old values in --history; above it, a group keeps fewer changes; must be equal on all members (268435456)",
  },
  {
    name: "max-store-bytes",
    value: "N",
    help:
      "memory for keys and values at which a group refuses new data; must be equal on all members (2147483648)",
  },
  {
    name: "log-format",
    value: "text|json",
    help: "form of the log lines on standard error (text)",
  },
  {
    name: "log-level",
    value: "error|warn|info",
    help: "write only log lines of this level or a more important one (info)",
  },
  {
    name: "segment-bytes",
    value: "N",
    help: "size of a log segment (67108864)",
  },
  {
    name: "config",
    value: "FILE",
    help: "JSON file with settings; its keys are flag names",
  },
];

/** Flags of `serve`: one member. */
export const SERVE_FLAGS: readonly FlagSpec[] = [
  {
    name: "raft",
    value: "HOST:PORT",
    help:
      "address at which other members reach this member (with --id, its address in --members)",
  },
  {
    name: "members",
    value: "[ID=]HOST:PORT,…",
    help:
      "Raft addresses of the members, with ids only for --id; a server without data bootstraps a cluster with them, joins theirs, or replaces its old member",
  },
  {
    name: "expect",
    value: "N",
    help:
      "number of servers that bootstrap a cluster, if --members is one DNS name for all of them",
  },
  {
    name: "id",
    value: "N",
    help: "id of this member, at least 1 (chosen by the cluster)",
  },
  {
    name: "http",
    value: "HOST:PORT",
    help:
      "address for clients; port 0 selects a free port (127.0.0.1:8001, or 8000 + --id)",
  },
  {
    name: "etcd",
    value: "HOST:PORT",
    help: "address for clients of etcd; port 0 selects a free port (none)",
  },
  {
    name: "etcd-advertise",
    value: "HOST:PORT",
    help:
      "address of this member in `etcdctl member list` (host of --advertise, port of --etcd)",
  },
  {
    name: "raft-listen",
    value: "HOST:PORT",
    help:
      "address to listen on for members, for example behind NAT (same as --raft)",
  },
  {
    name: "insecure",
    help:
      "let members on other hosts connect without --tls-cert or --secret-file",
  },
  {
    name: "advertise",
    value: "HOST:PORT",
    help:
      "address of this member in redirects; required if --http is 0.0.0.0 or [::] (same as --http)",
  },
  {
    name: "host-names",
    value: "NAME,…",
    help:
      "additional host names of this server, for browsers and for backups without tokens (none)",
  },
  {
    name: "data",
    value: "DIR",
    help:
      "data directory of this member, created if missing (data/member, or data/member-ID with --id)",
  },
  {
    name: "join",
    help:
      "never bootstrap a cluster; with --id, wait until an operator adds this member with `kv add`",
  },
  {
    name: "moved",
    help:
      "use the new addresses in --raft and --members after this member, or all members, moved",
  },
  {
    name: "recheck",
    value: "GROUP=INDEX,…",
    help:
      "start a member that stopped with `diverged` at this index of this group (INDEX alone: group 1); it serves when a new comparison confirms its state",
  },
  ...SHARED,
  {
    name: "autopilot",
    value: "N",
    help:
      "keep N voters, at least 3: promote a learner for each lost voter, and remove surplus members; use it on all members (off)",
  },
  {
    name: "autopilot-after",
    value: "TIME",
    help:
      "time without contact after which --autopilot replaces a member, at least 10s (10m)",
  },
  {
    name: "autopilot-keep",
    value: "ID,…",
    help: "learners that --autopilot neither promotes nor removes (none)",
  },
  {
    name: "autopilot-dry-run",
    help: "only log what --autopilot would do",
  },
  {
    name: "drain",
    value: "TIME",
    help:
      "how long a stopping member still serves requests while /readyz responds with 503 (1s)",
  },
  {
    name: "exit-with-stdin",
    help: "stop when standard input ends",
  },
];

/** Flags of the launcher: three members on this host. */
export const CLUSTER_FLAGS: readonly FlagSpec[] = [
  {
    name: "data",
    value: "DIR",
    help: "directory that holds the members' data directories (data)",
  },
  {
    name: "http-port",
    value: "PORT",
    help: "HTTP port of member 1; members 2 and 3 use the next ports (8001)",
  },
  {
    name: "etcd-port",
    value: "PORT",
    help:
      "port of member 1 for clients of etcd; members 2 and 3 use the next ports (--http-port plus 100)",
  },
  {
    name: "raft-port",
    value: "PORT",
    help: "Raft port of member 1; members 2 and 3 use the next ports (9001)",
  },
  ...SHARED,
];
