/**
 * A host with two groups and the default timing. Its argument is its options, and
 * it takes calls through its standard input.
 *
 * @module
 */
import { randomFillSync } from "node:crypto";
import process from "node:process";
import { crc32 } from "node:zlib";
import * as z from "zod";
import { defineMachine, RaftHost, Table } from "../../../mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import {
  TcpTransport,
  type TcpTransportOptions,
} from "../../../transports/tcp/mod.ts";
import { WebSocketTransport } from "../../../transports/websocket/mod.ts";
import { serveCalls } from "../../support/e2e/rpc.ts";
import { present } from "../../support/present.ts";
import { measureTurns } from "../overload/meter.ts";

export interface Setup
  extends Pick<TcpTransportOptions, "idleMs" | "insecure" | "secret" | "tls"> {
  readonly transport: "tcp" | "http" | "websocket";
}

export interface HostOptions {
  readonly setup: Setup;
  readonly id: number;
  /** The addresses of the relays. */
  readonly members: readonly string[];
  readonly port: number;
  readonly directory: string;
}

export interface WriteOptions {
  readonly group?: number;
  /** Lets the call time out after this long. */
  readonly timeoutMs?: number;
}

export type Calls = typeof calls;

const newValues = defineMachine({
  state: { values: new Table<number, Uint8Array>() },
  commands: {
    add: {
      input: z.instanceof(Uint8Array),
      run: ({ values }, value) => void values.set(values.size, value),
    },
    clear: { run: ({ values }) => values.clear() },
  },
  queries: {
    /** Adds up checksums, which shows any lost, repeated or damaged value. */
    sum: ({ values }) =>
      [...values.values()].reduce((sum, value) => sum + crc32(value), 0),
  },
});

function newTransport({ transport: kind, ...options }: Setup, port: number) {
  const listen = `127.0.0.1:${port}`;
  if (kind === "tcp") {
    return new TcpTransport({ insecure: true, ...options, listen });
  }
  if (kind === "http") {
    return new HttpTransport({ insecure: true, ...options, listen });
  }
  const transport = new WebSocketTransport(options);
  Deno.serve({ hostname: "127.0.0.1", port, onListen() {} }, (request) => {
    const origin = request.headers.get("origin");
    const { response, socket } = Deno.upgradeWebSocket(request);
    transport.accept(socket, { origin });
    return response;
  });
  return transport;
}

const { directory, id, members, port, setup }: HostOptions = JSON.parse(
  present(process.argv[2]),
);
const host = await RaftHost.start({
  deployment: "links",
  address: members[id - 1],
  storage: new WalStorage({ directory }),
  transport: newTransport(setup, port),
  log: { info: console.error, warn: console.error, error: console.error },
  // Only the cases may move a leader or compact a log.
  tuning: { spreadLeaders: false },
});
const groups = await Promise.all([1, 2].map((group) =>
  host.startGroup({
    group,
    id,
    members: members.map((address, at) => ({ id: at + 1, address })),
    machine: newValues(),
    snapshots: { bytes: 1 << 30, trailing: 0 },
  })
));
const memberOf = (group = 1) => present(groups[group - 1]);

// Tells a busy computer from a fault of the link.
const takeTurns = measureTurns(50);
setInterval(() => {
  const { gapMs, starvedMs } = takeTurns();
  if (gapMs < 300) return;
  console.error(
    `paused for ${gapMs.toFixed(0)} ms (${starvedMs.toFixed(0)} ms starved)`,
  );
}, 250);

const calls = {
  /** Writes random bytes, and returns their checksum. */
  async write(bytes: number, options: WriteOptions) {
    const { group, timeoutMs = 60_000 } = options;
    const value = randomFillSync(new Uint8Array(bytes));
    await memberOf(group).commands.add(value, { timeoutMs })
      .catch((error) => {
        if (!("timeoutMs" in options && error.code === "timeout")) throw error;
      });
    return crc32(value);
  },
  async sum() {
    const sums = groups.map((it) =>
      it.queries.sum(undefined, { consistency: "stale" })
    );
    return (await Promise.all(sums)).reduce((a, b) => a + b);
  },
  clear: () => Promise.all(groups.map((it) => it.commands.clear())),
  status: () => groups.map((it) => it.status()),
  snapshot: () => memberOf().snapshot(),
  async transfer(to: number) {
    await Promise.all(groups.map((it) => it.transferLeadership(to)));
  },
  stop: () => host.stop(),
};
await serveCalls((name, args) => Reflect.get(calls, name)(...args));
process.exit(0);
