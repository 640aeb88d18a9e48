/**
 * Compares writes through `KvClient` with plain HTTP requests. One process
 * sends all of them, to the leader of three members.
 *
 * @module
 */
import { KvClient } from "@balsa/kv/client";
import * as z from "zod";
import { runBench } from "./processes.ts";
import { type Context, sendLoad } from "./servers.ts";
import { formatRatio, rate, spread, type Table } from "./stats.ts";
import { startKvServer } from "./subjects.ts";

/** Options of {@linkcode measureCalls}. */
export interface CallOptions {
  readonly writer: "KvClient" | "fetch";
  /** Port of the server on this host. */
  readonly port: number;
  /** Number of calls in flight. */
  readonly calls: number;
  readonly seconds: number;
  /** Makes the keys of each run unique. */
  readonly run: number;
}

const CALLS = 256;
const VALUE = new Uint8Array(256).fill(118);
const WARMUP_SECONDS = 2;

/** Measures the writes per second of each writer in alternating rounds. */
export async function measureClient(context: Context): Promise<Table> {
  const { directory, rounds, runtime, seconds } = context;
  const rates = {
    "`KvClient`": new Array<number>(),
    "`fetch`": new Array<number>(),
    "load generator": new Array<number>(),
  };
  const subject = await startKvServer(runtime, directory);
  try {
    for (let run = 0; run < rounds; run++) {
      const port = subject.ports.kv?.[(await subject.leader()).position];
      const call = async (writer: CallOptions["writer"]) => {
        const options = { writer, port, calls: CALLS, seconds, run };
        return z.number().parse(await runBench(runtime, "calls", options));
      };
      rates["`KvClient`"].push(await call("KvClient"));
      rates["`fetch`"].push(await call("fetch"));
      const { perSecond } = await sendLoad(subject, "kv", {
        work: "write",
        inFlight: CALLS,
        valueBytes: VALUE.length,
        warmupSeconds: WARMUP_SECONDS,
        ...{ run, seconds },
      });
      rates["load generator"].push(perSecond);
    }
  } finally {
    await subject.stop();
  }
  const client = spread(rates["`KvClient`"]).median;
  return {
    title: "Client",
    head: ["writer", "writes/s", "`KvClient`, ratio"],
    rows: Object.entries(rates).map(([writer, rates]) => {
      const figures = spread(rates);
      return [writer, figures, formatRatio(client, figures.median)];
    }),
  };
}

/** Keeps `calls` writes in flight. Returns the writes per second. */
export async function measureCalls(
  { calls, port, run, seconds, writer }: CallOptions,
): Promise<number> {
  const url = `http://127.0.0.1:${port}`;
  const kv = new KvClient({ endpoints: [url] });
  let count = 0;
  const write = async () => {
    const key = `${writer}/${run}/${count++}`;
    if (writer === "KvClient") return await kv.put(key, VALUE);
    const request = { method: "PUT", body: VALUE };
    const response = await fetch(`${url}/kv/${key}`, request);
    await response.arrayBuffer();
    if (!response.ok) throw new Error(`The status is ${response.status}`);
  };
  await rate(write, calls, WARMUP_SECONDS);
  return await rate(write, calls, seconds);
}
