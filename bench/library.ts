/**
 * Measures typed commands. Each round starts a new process with three members,
 * so that no idle cluster competes with the one under load.
 *
 * @module
 */
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { startGo } from "./go.ts";
import type { LoadFigures } from "./load.ts";
import { startBench } from "./processes.ts";
import {
  type Context,
  loadFigures,
  requestTable,
  type Row,
  VALUE_BYTES,
} from "./servers.ts";
import type { Table } from "./stats.ts";

const PEER = "hashicorp/raft";

/** Stores one row per call, in Balsa and in hashicorp/raft. */
export async function measureLibrary(context: Context): Promise<Table[]> {
  const rows: Row[] = [];
  for (const inFlight of [256, 1]) {
    const label = `${inFlight} in flight`;
    const balsa: Row = { label, name: "Balsa", rounds: [] };
    const peer: Row = { label, name: PEER, rounds: [] };
    while (balsa.rounds.length < context.rounds) {
      balsa.rounds.push(await runRound(context, "Balsa", inFlight));
      if (context.withPeers) {
        peer.rounds.push(await runRound(context, PEER, inFlight));
      }
    }
    rows.push(balsa, ...context.withPeers ? [peer] : []);
  }
  return [requestTable("Library", rows, PEER)];
}

async function runRound(
  context: Context,
  subject: "Balsa" | typeof PEER,
  inFlight: number,
): Promise<LoadFigures> {
  const { isQuick, runtime, seconds } = context;
  const directory = join(context.directory, "library");
  const load = { directory, inFlight, seconds, valueBytes: VALUE_BYTES };
  // A JIT compiler needs a number of calls, however long they take. Go has none.
  const warmupCalls = (inFlight === 1 ? 8_000 : 80_000) / (isQuick ? 100 : 1);
  const child = subject === PEER
    ? startGo("library", { ...load, warmupSeconds: 1 })
    : startBench(runtime, "library", { ...load, warmupCalls });
  const figures = loadFigures.parse(await child.result());
  await rm(directory, { recursive: true });
  return figures;
}
