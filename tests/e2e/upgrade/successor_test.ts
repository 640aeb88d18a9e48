/** Rolls a pretend next minor release out and back, on real processes under load. */
import { assert, assertEquals, assertMatch, assertRejects } from "@std/assert";
import { describe, it } from "node:test";
import { bundleOf } from "../../../tools/programs.ts";
import { ProcessCluster } from "../../support/e2e/cluster.ts";
import { CallError, RpcClient } from "../../support/e2e/rpc.ts";
import { commandFor } from "../../support/e2e/runtimes.ts";
import { freePorts } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { sleep } from "../../support/waiting.ts";
import type { Calls } from "./host.ts";
import { buildSuccessor } from "./successor.ts";

const SOURCE = "tests/e2e/upgrade/host.ts";
const PROGRAMS = {
  old: commandFor("deno", bundleOf(SOURCE)),
  next: commandFor("deno", buildSuccessor(SOURCE)),
};
const ALL = [1, 2, 3];
const TENANTS = ["plain", "pinned", "archived"];

type Release = keyof typeof PROGRAMS;

class Hosts extends ProcessCluster {
  readonly #clients = new Map<number, RpcClient>();
  /** The hosts that get writes, as a load balancer would choose them. */
  readonly #serving = new Set<number>();
  readonly #acknowledged = TENANTS.map((): string[] => []);
  readonly #failures: string[] = [];
  #writers: Promise<void>[] = [];
  #isWriting = true;

  static async start(): Promise<Hosts> {
    const ports = { raft: await freePorts(3) };
    const hosts = new Hosts({ ports, programs: [PROGRAMS.old] });
    return await hosts.closeOnError(hosts.#open());
  }

  call<K extends keyof Calls>(
    n: number,
    name: K,
    ...args: Parameters<Calls[K]>
  ) {
    return present(this.#clients.get(n)).request(name, args) as Promise<
      Awaited<ReturnType<Calls[K]>>
    >;
  }

  spawn(n: number, release: Release): void {
    const addresses = [n, ...ALL].map((one) => this.address(one));
    const args = [this.memberDirectory(n), ...addresses];
    const child = this.launch(n, args, { program: PROGRAMS[release] });
    this.#clients.set(n, new RpcClient(child));
  }

  async stop(n: number): Promise<void> {
    this.#serving.delete(n);
    await this.progress();
    assertEquals((await this.end(n, "SIGTERM")).code, 0);
  }

  async serve(n: number, release: Release): Promise<void> {
    this.spawn(n, release);
    await this.call(n, "ready");
    this.#serving.add(n);
  }

  /** Restarts one host after another, and lets each of them lead all groups. */
  async roll(release: Release, ...hosts: number[]): Promise<void> {
    for (const n of hosts) {
      await this.stop(n);
      await this.serve(n, release);
      await this.lead(n);
    }
  }

  async lead(n: number): Promise<void> {
    for (const name of [null, ...TENANTS]) {
      await this.eventually(n, "lead", name);
    }
    await this.progress();
  }

  /** Repeats a call until it succeeds. */
  async eventually<K extends keyof Calls>(
    n: number,
    name: K,
    ...args: Parameters<Calls[K]>
  ): Promise<void> {
    const attempt = () =>
      this.call(n, name, ...args).then(() => true, () => false);
    await this.until(`call ${name} on host ${n}`, attempt);
  }

  /** Waits until each tenant has acknowledged more writes. */
  async progress(): Promise<void> {
    const goals = this.#acknowledged.map(({ length }) => length + 3);
    await this.until(
      "write to all tenants",
      () =>
        this.#acknowledged.every(({ length }, at) =>
          length >= present(goals[at])
        ),
    );
  }

  /** Ends the load. No write may have failed, and every host must have all. */
  async assertNothingLost(): Promise<void> {
    this.#isWriting = false;
    await Promise.all(this.#writers);
    assertEquals(this.#failures, []);
    for (const n of this.#serving) {
      for (const [at, name] of TENANTS.entries()) {
        const keys = await this.call(n, "keys", name);
        assertEquals(keys, this.#acknowledged[at]?.toSorted());
      }
    }
  }

  override async [Symbol.asyncDispose](): Promise<void> {
    this.#isWriting = false;
    await this.close();
  }

  async #open(): Promise<void> {
    await Promise.all(ALL.map((n) => this.serve(n, "old")));
    for (const name of TENANTS) await this.call(1, "create", name);
    this.#writers = TENANTS.map((name, at) => this.#write(name, at));
  }

  async #write(name: string, at: number): Promise<void> {
    for (let count = 0; this.#isWriting; count++) {
      const n = present([...this.#serving][count % this.#serving.size]);
      await this.call(n, "put", name, `${count}`).then(
        () => this.#acknowledged[at]?.push(`${count}`),
        (error) => this.#failures.push(`${name} on ${n}: ${error.message}`),
      );
      await sleep(30);
    }
  }
}

async function assertFails(call: Promise<unknown>, code: string) {
  assertEquals((await assertRejects(() => call, CallError)).code, code);
}

describe("the next minor release", () => {
  it("rolls out and back, and uses each addition only where it is understood", async () => {
    await using hosts = await Hosts.start();
    await hosts.roll("next", 1, 2);
    await hosts.until(
      "receive the new field and message",
      async () => `${await hosts.call(1, "arrived")}` === "field,message",
    );
    assertEquals(await hosts.call(2, "ask", hosts.address(1)), 1);
    await assertFails(
      hosts.call(2, "ask", hosts.address(3)),
      "responderFailed",
    );
    await assertFails(hosts.call(2, "pin", "pinned"), "unsupported");
    await assertFails(hosts.call(2, "archive", "archived"), "unsupported");
    await hosts.lead(3);

    await hosts.roll("next", 3);
    await hosts.roll("old", 1, 2, 3);
    await hosts.assertNothingLost();
    assertEquals(hosts.log.filter((line) => line.includes("refused 127")), []);
  });

  it("stops a rolled-back member at a new entry or stage, and loses nothing", async () => {
    await using hosts = await Hosts.start();
    await hosts.roll("next", 3, 2, 1);
    await hosts.eventually(1, "pin", "pinned");
    await hosts.stop(3);
    hosts.spawn(3, "old");
    await hosts.until(
      "stop the pinned tenant",
      async () =>
        await hosts.call(3, "stopped", "pinned").catch(() => {}) ===
        "unsupportedFormat",
    );
    await hosts.call(3, "keys", "plain");
    await hosts.kill([3]);

    await hosts.serve(3, "next");
    await hosts.eventually(1, "archive", "archived");
    await hosts.stop(3);
    hosts.spawn(3, "old");
    const { code, err } = await hosts.end(3, () => {});
    assertEquals(code, 3);
    assertMatch(err, /unsupportedFormat.*Cannot read the catalog.*archived/);

    await hosts.serve(3, "next");
    await hosts.lead(3);
    const arrived = await hosts.call(3, "arrived");
    assert(arrived.includes("entry") && arrived.includes("stage"));
    await hosts.assertNothingLost();
  });

  it("is refused with wrongVersion if it sends a new message too early", async () => {
    await using hosts = await Hosts.start();
    await hosts.roll("next", 2, 1);
    await hosts.call(1, "becomeCareless");
    await hosts.until(
      "refuse the message",
      () =>
        hosts.log.some((line) =>
          /^3: .*wrongVersion.*later version/.test(line)
        ),
    );
  });
});
