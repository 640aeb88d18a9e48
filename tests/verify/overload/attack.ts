/**
 * Runs loads at the same time, and prints the outcomes of each as JSON. Its
 * arguments are the target, the seed and the names of the loads.
 *
 * @module
 */
import process from "node:process";
import { present } from "../../support/present.ts";
import { Attacker } from "./attacker.ts";
import { LOADS } from "./loads.ts";

const [target = "", seed, ...names] = process.argv.slice(2);
const outcomes = await Promise.all(names.map(async (name) => {
  const attacker = new Attacker(JSON.parse(target), Number(seed));
  await present(LOADS[name]).run(attacker);
  return attacker.outcomes;
}));
console.log(JSON.stringify(outcomes));
// This closes the connections that the loads have left open.
process.exit(0);
