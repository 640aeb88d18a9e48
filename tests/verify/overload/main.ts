/**
 * `deno task verify overload`: checks that under heavy calls and slow handlers, a
 * group keeps serving and its members' memory stays bounded. Exits with 1 if any
 * load breaks this rule.
 *
 * It runs each load of `loads.ts`, and random mixtures of them, against three
 * new members with the default timing. It fails on an election, an exit, a turn
 * of the event loop above 500 ms of CPU time, a member above 768 MiB (1 GiB in
 * a mixture), or a failed call of an innocent client.
 *
 * The step needs Linux and idle cores: if a long `gap` between two turns was
 * mostly `starved`, the computer was too busy. Add a load whenever you add a
 * way for callers to cause work. `--only groups` writes to 1,000 groups on
 * hosts that get 8% of a core for a minute. Some writes must always succeed,
 * and all of them 15 s after the shortage ends.
 *
 * @module
 */
import process from "node:process";
import { parseArgs } from "node:util";
import { bundleOf } from "../../../tools/programs.ts";
import { commandFor, RUNTIMES } from "../../support/e2e/runtimes.ts";
import { drawFrom } from "../../support/random.ts";
import { runStarvedGroups } from "./groups.ts";
import { LOADS } from "./loads.ts";
import { type Result, runLoads } from "./overload.ts";

const MIXTURES = 3;
const LOADS_PER_MIXTURE = 3;

const USAGE = `deno task verify overload -- [--runtime deno|bun|node|mixed]
  [--seed N] [--only KIND]...

KIND is a load, a group such as feeds, or loads joined by + to run them at once.
The loads: ${Object.keys(LOADS).join(", ")}, mixtures, groups.`;

/** Leaves out the loads that make other calls fail, or must run alone. */
function drawMixtures(seed: number): string[][] {
  const draw = drawFrom(seed);
  const names = Object.entries(LOADS)
    .filter(([, { limits, runsAlone }]) => limits === undefined && !runsAlone)
    .map(([name]) => name);
  const take = () => names.splice(draw(names.length), 1);
  return Array.from(
    { length: MIXTURES },
    () => Array.from({ length: LOADS_PER_MIXTURE }, take).flat(),
  );
}

/** Returns the loads of each run, or no runs if the kind is unknown. */
function runsOf(kind: string, seed: number): string[][] {
  if (kind === "mixtures") return drawMixtures(seed);
  if (kind === "groups") return [[kind]];
  const names = kind.split("+");
  if (names.every((name) => Object.hasOwn(LOADS, name))) return [names];
  return Object.keys(LOADS).filter((name) => name.startsWith(`${kind}:`))
    .map((name) => [name]);
}

function describe(result: Result): string {
  const { outcomes, peakBytes, slowestMs, turns } = result;
  const counts = outcomes.map((it) =>
    Object.entries(it).map(([outcome, count]) => `${count} ${outcome}`)
      .join(", ")
  );
  const ms = (value: number) => `${value.toFixed(0).padStart(4)} ms`;
  return [
    `turn ${ms(turns.cpuMs)} CPU`,
    `gap ${ms(turns.gapMs)} (${ms(turns.starvedMs)} starved)`,
    `${(peakBytes / 2 ** 20).toFixed(0)} MiB`,
    `slowest call ${ms(slowestMs)}`,
    counts.join(" + "),
  ].join("  ");
}

async function main(): Promise<number> {
  const { values } = parseArgs({
    options: {
      runtime: { type: "string", default: "deno" },
      seed: { type: "string", default: `${Date.now() % 1_000_000}` },
      only: { type: "string", multiple: true },
      help: { type: "boolean", default: false },
    },
  });
  const seed = Number(values.seed);
  const runtimes = RUNTIMES.filter((it) =>
    values.runtime === it || values.runtime === "mixed"
  );
  const kinds = (values.only ?? [...Object.keys(LOADS), "mixtures", "groups"])
    .map((kind) => runsOf(kind, seed));
  const isValid = Number.isSafeInteger(seed) && runtimes.length > 0 &&
    kinds.every((runs) => runs.length > 0);
  if (values.help || !isValid) {
    console.error(USAGE);
    return values.help ? 0 : 2;
  }
  console.log(`runtime ${values.runtime}, seed ${seed}`);
  const member = bundleOf("tests/verify/overload/member.ts");
  const programs = {
    members: runtimes.map((it) => commandFor(it, member)),
    attacker: commandFor("deno", bundleOf("tests/verify/overload/attack.ts")),
  };
  const run = async (names: string[]) => {
    if (names.includes("groups")) {
      const host = bundleOf("tests/verify/overload/group_host.ts");
      return runStarvedGroups(runtimes.map((it) => commandFor(it, host)), seed);
    }
    const result = await runLoads(programs, names, seed);
    return { ...result, summary: describe(result) };
  };
  const failed: string[] = [];
  for (const names of kinds.flat()) {
    const kind = names.join("+");
    // This throws, with the member's output, if a member has exited.
    const { summary, violations } = await run(names).catch(
      (error) => ({ violations: [`${error}`], summary: "" }),
    );
    const verdict = violations.length === 0 ? "ok    " : "FAILED";
    console.log(`${verdict} ${kind.padEnd(21)} ${summary}`);
    for (const it of violations) console.log(`  violation: ${it}`);
    if (violations.length > 0) failed.push(kind);
  }
  if (failed.length === 0) return 0;
  console.error(`These loads failed: ${failed.join(", ")}`);
  return 1;
}

process.exit(await main());
