/**
 * The faults and releases of a soak run. None of them stops server 1.
 *
 * @module
 */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { assert, assertEquals } from "@std/assert";
import { errorCode } from "../../../storage/common/errors.ts";
import { present } from "../../support/present.ts";
import type { Random } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";
import { NETWORK_FAULTS } from "../../support/chaos/faults.ts";
import type { Network } from "../../support/e2e/network.ts";
import type { Operator } from "../../support/e2e/examples/job_queue/operator.ts";
import type { Servers } from "../../support/e2e/examples/job_queue/servers.ts";
import type { Load } from "./load.ts";
import type { Release } from "./releases.ts";

interface Scene {
  readonly servers: Servers;
  readonly operator: Operator;
  readonly network: Network;
  readonly load: Load;
  readonly random: Random;
  readonly executable: (release: Release) => string;
  readonly print: (text: string) => void;
}

type Event = readonly [name: string, leader: number, run: () => Promise<void>];

const IDS = [1, 2, 3];
/** Each fault occurs once in a round, so an hour's quarters are comparable. */
const ROUND_MINUTES = 15;

/** Returns the files of a running member that contain `text`. */
function findFiles(directory: string, text: string): string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map(({ name, parentPath }) => join(parentPath, name))
    .filter((path) => {
      try {
        return readFileSync(path).includes(text);
      } catch (error) {
        if (errorCode(error) === "ENOENT") return false;
        throw error;
      }
    });
}

/** Spreads the events over the minutes. A slow recovery prolongs the run. */
export async function runSchedule(
  scene: Scene,
  minutes: number,
): Promise<void> {
  const { executable, load, network, operator, print, random, servers } = scene;
  const server = (id: number) => present(servers.all[id - 1]);
  const lead = (id: number) => operator.lead(server(id));
  const hold = () => sleep(slotMs * (0.05 + 0.2 * random.next()));

  async function kill(...ids: number[]) {
    await servers.kill(ids);
    await hold();
    for (const id of ids) servers.start(server(id));
  }

  async function deploy(id: number, release: Release) {
    assertEquals((await servers.end(id, "SIGTERM")).code, 0);
    servers.installed.set(id, [executable(release)]);
    servers.start(server(id));
  }

  async function deployGood() {
    const { ledger } = load;
    await servers.until("see a dead letter", () => ledger.ids("dead")[0]);
    for (const id of [2, 3]) {
      await deploy(id, "good");
      await operator.settle();
    }
    await servers.until("see a job of the good release", async () => {
      await lead(2);
      return ledger.claims.some((job) => "priority" in job);
    }, 1_000);
  }

  async function deployRefused() {
    const isRefused = async () => {
      const { err, out } = await servers.poll(["ready"], [server(3)]);
      return (out + err).includes("cannot use the stored data");
    };
    await deploy(3, "refused");
    await servers.until("see the release refused", isRefused);
    await Promise.all([hold(), load.progress()]);
    assert(await isRefused(), "The release is no longer refused");
    await deploy(3, "good");
  }

  async function purge() {
    const { erasable } = load.ledger;
    const { length } = erasable;
    const body = await servers.until("finish a job", () => erasable[length]);
    const find = () => IDS.flatMap((id) => findFiles(server(id).data, body));
    assert(find().length > 0, `Cannot find ${body} before the purge`);
    load.purgeEndMs = Infinity;
    await operator.purge();
    load.purgeEndMs = performance.now();
    assertEquals(find(), [], `The purge has left ${body}`);
  }

  function drawRound(round: number): Event[] {
    const id = 2 + round % 2;
    const faults: Event[] = [
      ["the leader is killed", id, () => kill(id)],
      [`server ${id} is killed`, 1, () => kill(id)],
      ["servers 2 and 3 are killed", 1 + round % 3, () => kill(2, 3)],
      [`server ${id} gets a new disk`, 1, () => operator.wipe(server(id))],
      ["deleted jobs are purged", 1 + round % 3, purge],
      ...NETWORK_FAULTS.map(({ begin, name }, at): Event => {
        const leader = 1 + (round + at) % 3;
        const followers = [1 + leader % 3, 1 + (leader + 1) % 3] as const;
        const stage = { cluster: { ids: IDS }, network, leader, followers };
        return [name, leader, async () => {
          const { end } = await begin(stage);
          await hold();
          await end();
        }];
      }),
    ];
    return faults.map((fault) => ({ fault, rank: random.next() }))
      .sort((a, b) => a.rank - b.rank).map(({ fault }) => fault);
  }

  const length = Math.ceil(minutes / ROUND_MINUTES);
  const events = Array.from({ length }, (_, round) => drawRound(round)).flat();
  events.splice(
    events.length / 4,
    0,
    ["servers 2 and 3 get a good release", 3, deployGood],
    ["server 3 gets a release that it must refuse", 3, deployRefused],
  );
  const slotMs = minutes * 60_000 / events.length;
  const startMs = performance.now();
  for (const [at, [name, leader, run]] of events.entries()) {
    await lead(leader);
    await load.progress();
    print(`${at + 1}/${events.length}, with leader ${leader}: ${name}`);
    await run();
    await load.progress();
    await operator.settle();
    // Server 1 leads for half of the calm time.
    await lead(at % 2 === 0 ? 1 : 2 + random.below(2));
    await sleep(Math.max(0, startMs + (at + 1) * slotMs - performance.now()));
  }
}
