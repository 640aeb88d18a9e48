/**
 * Runs attackers in a thread of their own. `main.ts` starts it.
 *
 * @module
 */
import { parentPort, workerData } from "node:worker_threads";
import { type Attackers, crowd } from "./crowd.ts";

/** A method of {@linkcode Attackers} with its arguments. */
export type Work = {
  [Name in keyof Attackers]: readonly [Name, ...Parameters<Attackers[Name]>];
}[keyof Attackers];

const work: Work = workerData;
const result = work[0] === "sendFrames"
  ? await crowd.sendFrames(work[1], work[2])
  : work[0] === "breakWebSockets"
  ? await crowd.breakWebSockets(work[1], work[2])
  : await crowd.openConnections(work[1], work[2]);
parentPort?.postMessage(result);
