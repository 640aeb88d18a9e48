/**
 * Runs the client and the alarms with real members on virtual time. Calls and
 * responses are lost or late, and objects crash and hibernate. Only a call, a
 * message or an alarm starts an object again.
 */
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod";
import {
  type AnyGroup,
  type Clock,
  defineMachine,
  isRaftError,
} from "../../../mod.ts";
import { decodeOwnCbor } from "../../../src/codec/cbor.ts";
import { Alarm } from "../../../src/durable_object/alarm.ts";
import { createDurableClient } from "../../../src/durable_object/durable_client.ts";
import { serveCall } from "../../../src/durable_object/encoding.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { startCustomMember } from "../../../src/member/start_member.ts";
import type { Call } from "../../../src/rpc/server/calls.ts";
import { withVirtualGlobals } from "../../../src/testing/virtual_globals.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { sleep } from "../../../src/util/timers.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { scaled } from "../../support/effort.ts";
import { ManualClock } from "../../support/host/manual_clock.ts";
import { present } from "../../support/present.ts";

const ADDRESSES = ["a:1", "b:1", "c:1"];
const HOUR_MS = 3_600_000;

const newMachine = defineMachine({
  state: { added: [] as number[], fired: [] as number[] },
  tasks: {
    call: { input: z.int(), report: "fire" },
    hang: { timeoutMs: 60_000 },
  },
  commands: {
    add: {
      input: z.int(),
      run(state, n, ctx) {
        state.added.push(n);
        const delayMs = [1_000, 40_000, HOUR_MS][n % 3] ?? 0;
        ctx.after(delayMs, n % 4 === 0 ? "call" : "fire", n);
      },
    },
    startHanging: { run: (_, __, ctx) => ctx.after(HOUR_MS, "hang") },
    fire: { input: z.int(), run: (state, n) => state.fired.push(n) },
  },
});

class SimulatedObject {
  alarmAt = Infinity;
  machine = newMachine();
  readonly #world: World;
  readonly #address: string;
  #storage = new MemoryStorage();
  #run: { alarm: Alarm; member: Promise<AnyGroup> } | undefined;

  constructor(world: World, address: string) {
    this.#world = world;
    this.#address = address;
  }

  wake(): { alarm: Alarm; member: Promise<AnyGroup> } {
    if (this.#run !== undefined) return this.#run;
    const { clock: time, network, objects } = this.#world;
    const setAlarm = (at: number) => Promise.resolve(void (this.alarmAt = at));
    const alarm = new Alarm(
      { setAlarm, deleteAlarm: () => setAlarm(Infinity) },
      time,
      this.alarmAt,
    );
    const clock: Clock = {
      now: () => time.now(),
      wallNow: () => time.wallNow(),
      setTimer: (...timer) => time.setTimer(...timer),
      clearTimer: (timer) => time.clearTimer(timer),
      schedule: (callback) => time.schedule(callback),
      random: time.random,
      planWakeUp: (wakeUp) => alarm.plan(wakeUp),
    };
    const transport = Object.assign(network.transport(), { idleMs: 2_000 });
    const send = transport.send.bind(transport);
    transport.send = (address, envelopes) => {
      objects.get(address)?.wake();
      return send(address, envelopes);
    };
    this.machine = newMachine();
    const started = startCustomMember({
      id: ADDRESSES.indexOf(this.#address) + 1,
      members: [...objects.keys()],
      machine: withVirtualGlobals(this.machine, clock),
      storage: this.#storage,
      transport,
      clock,
      log: false,
      snapshots: { entries: 20, trailing: 5 },
      tuning: { quiesceTicks: 20, heartbeatTicks: 2 },
    });
    void started.then((member) =>
      member.work({
        call: (n, { signal }) => sleep(3_000, { clock, signal }).then(() => n),
        hang: (_, { attempt, signal }) =>
          attempt > 1 || new Promise(() => {
            signal.onabort = () => this.#world.aborts.push(signal.reason.name);
          }),
      })
    );
    const member: Promise<unknown> = started;
    return this.#run = { alarm, member: member as Promise<AnyGroup> };
  }

  /** Ends the member without a shutdown, as both a crash and hibernation do. */
  async unload(): Promise<void> {
    const member = await this.#run?.member;
    if (member === undefined) return;
    this.#storage = this.#storage.crash();
    LocalGroup.memberOf(member)?.fail(new Error("Unloaded"));
    await member.stop().catch(() => {});
    this.#run = undefined;
  }
}

class World {
  /** Why the attempts of the task `hang` were aborted. */
  readonly aborts: string[] = [];
  readonly clock = new ManualClock();
  readonly network = new MemoryNetwork({
    schedule: (run) => this.clock.schedule(run),
  });
  readonly objects = new Map<string, SimulatedObject>();

  constructor(addresses = ADDRESSES) {
    for (const it of addresses) {
      this.objects.set(it, new SimulatedObject(this, it));
    }
  }

  /** Runs until there is neither a timer nor an alarm. */
  async run(): Promise<void> {
    const { clock } = this;
    const objects = [...this.objects.values()];
    for (let step = 0;; step++) {
      // An hour awake would take more steps.
      assert(step < 14_000, "The objects do not hibernate");
      await this.#settle();
      if (clock.timerCount === 0) {
        const unloading = Promise.all(objects.map((it) => it.unload()));
        await this.#settle();
        await unloading;
      }
      const at = Math.min(...objects.map((it) => it.alarmAt));
      if (at === Infinity && clock.timerCount === 0) return;
      if (clock.fireNext(at - clock.wallOffset)) continue;
      const due = present(objects.find((it) => it.alarmAt === at));
      due.alarmAt = Infinity;
      due.wake().alarm.ring();
    }
  }

  async #settle(): Promise<void> {
    do await setImmediate(); while (this.clock.runScheduled());
  }

  /** Delivers a call over a lossy network with delays. */
  async send(address: string, call: Uint8Array): Promise<Uint8Array> {
    const { clock } = this;
    const travel = async () => {
      await sleep(clock.random() * (clock.random() < 0.1 ? 8_000 : 100), {
        clock,
      });
      if (clock.random() < 0.15) throw new Error("Network connection lost");
    };
    await travel();
    const member = await present(this.objects.get(address)).wake().member;
    const response = await serveCall(member, decodeOwnCbor(call) as Call);
    await travel();
    return response;
  }

  async injectFaults(): Promise<void> {
    const { clock, network } = this;
    for (let count = 0; count < 8; count++) {
      await sleep(clock.random() * 4_000, { clock });
      network.heal();
      const victims = ADDRESSES.filter(() => clock.random() < 0.6);
      if (clock.random() < 0.3) network.partition(...victims.map((it) => [it]));
      else {
        await Promise.all(victims.map((it) => this.objects.get(it)?.unload()));
      }
    }
    network.heal();
  }
}

async function simulate(seed: number): Promise<(string | undefined)[]> {
  const world = new World();
  const { clock } = world;
  clock.random = seededRandom(seed);
  const client = createDurableClient({
    clock,
    names: undefined,
    timeoutMs: 10_000,
    maxInputBytes: 1_000,
    addresses: ADDRESSES,
    send: (address, call) => world.send(address, call),
  });
  const writes = Array.from({ length: 20 }, async (_, input) => {
    await sleep(clock.random() * 15_000, { clock });
    const timeoutMs = input % 2 === 0 ? 10_000 : 400;
    return await client.propose({ name: "add", input }, { timeoutMs }).then(
      () => "acknowledged",
      (error) => isRaftError(error) ? error.outcome : undefined,
    );
  });
  await Promise.all([world.injectFaults(), world.run()]);
  const outcomes = await Promise.all(writes);
  for (const { machine } of world.objects.values()) {
    const { added, fired } = machine.inspect((state) => ({
      added: [...state.added],
      fired: [...state.fired],
    }));
    assertEquals(fired.toSorted(), added.toSorted(), `seed ${seed}`);
    for (const [n, outcome] of outcomes.entries()) {
      const allowed =
        { acknowledged: [1], notAppended: [0], unknown: [0, 1] }[outcome ?? ""];
      const { length } = added.filter((it) => it === n);
      assert(
        allowed?.includes(length),
        `seed ${seed}: write ${n} is ${outcome}, and was applied ${length} times`,
      );
    }
  }
  return outcomes;
}

describe("simulated Durable Objects", () => {
  it("report accurate outcomes, fire all timers and tasks without incoming calls, and leave no alarm set", async () => {
    const seen = new Set<string | undefined>();
    for (let seed = 1; seed <= scaled(20); seed++) {
      for (const outcome of await simulate(seed)) seen.add(outcome);
    }
    assertEquals(seen, new Set(["acknowledged", "notAppended", "unknown"]));
  });

  it("stay awake while a task runs, and hibernate before and after it", async () => {
    // A single object has no followers that keep it awake.
    for (const addresses of [ADDRESSES, ["a:1"]]) {
      const world = new World(addresses);
      const member = present(world.objects.get("a:1")).wake().member;
      const write = member.then((it) => it.propose({ name: "startHanging" }));
      await Promise.all([write, world.run()]);
      assertEquals(world.aborts, ["TimeoutError"]);
    }
  });
});
