/**
 * Runs the scenarios that arrive on stdin, and prints the leaks of each. It never
 * calls `exit`, so it ends only if nothing keeps the event loop alive.
 *
 * @module
 */
import { findLeaks } from "./detector.ts";
import process from "node:process";
import { createInterface } from "node:readline";
import { CONTROLS, type PeerRequest, SCENARIOS } from "./scenarios.ts";

const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function ask(request: PeerRequest): Promise<void> {
  console.log(JSON.stringify({ request }));
  await lines.next();
}

for await (const line of lines) {
  const { name, setup } = JSON.parse(line);
  const scenario = SCENARIOS[name] ?? CONTROLS[name];
  if (scenario === undefined) {
    throw new Error(`Cannot find the scenario ${name}`);
  }
  const leaks = await findLeaks(
    setup.directory,
    () => scenario({ ...setup, ask }),
  );
  console.log(JSON.stringify({ leaks }));
}
