/**
 * Clients of the bank that know what its ledger must contain.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { sleep, until } from "../../waiting.ts";
import { CallError } from "../rpc.ts";
import type { MachineProcessCluster } from "./cluster.ts";
import type { Attempt, Booking, Order } from "./protocol.ts";

type Command = "pay" | "gamble";

/** Leaves time for the other processes on a small machine. */
const PAUSE_MS = 5;

/**
 * Has two clients for each command, which call the serving members in turn. One
 * uses keys, and retries a call until it has a result. The other relies on the
 * member's own session, and never retries.
 */
export class Load implements AsyncDisposable {
  /** The results of the successful calls. */
  readonly acknowledged: Booking[] = [];
  /** The codes of all errors that clients have seen. */
  readonly errors: Set<string> = new Set();
  readonly #cluster: MachineProcessCluster;
  /** The refs of calls that were not retried after their member was killed. */
  readonly #unknown = new Set<string>();
  readonly #clients: Promise<void>[];
  #isRunning = true;

  constructor(cluster: MachineProcessCluster, commands: readonly Command[]) {
    this.#cluster = cluster;
    this.#clients = commands.flatMap((command) => [
      this.#run(command, "retries"),
      this.#run(command, "givesUp"),
    ]);
  }

  /** Waits for twenty further bookings, by the handlers of a release if given. */
  async progress(release?: string): Promise<void> {
    const from = this.acknowledged.length;
    await until(() =>
      this.acknowledged.slice(from)
        .filter(({ by }) => by === (release ?? by)).length >= 20
    );
  }

  /**
   * Ends the load. Asserts that each member has each acknowledged booking exactly
   * once, and none of a call that has failed.
   *
   * @param before The bookings from before the load.
   */
  async assertLedger(before: readonly Booking[] = []): Promise<void> {
    await this[Symbol.asyncDispose]();
    await this.#cluster.assertAgreement();
    const expected = [...before, ...this.acknowledged]
      .sort((one, other) => one.id - other.id);
    for (const service of this.#cluster.serving.values()) {
      const ledger = await service.call("ledger");
      assertEquals(
        ledger.filter(({ ref }) => !this.#unknown.has(ref)),
        expected,
      );
      assertEquals(new Set(ledger.map(({ ref }) => ref)).size, ledger.length);
      const { count, total } = await service.call("summary");
      const sum = ledger.reduce((sum, { amount }) => sum + amount, 0);
      assertEquals([count, total], [ledger.length, sum]);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isRunning = false;
    await Promise.all(this.#clients);
  }

  async #run(command: Command, kind: "retries" | "givesUp") {
    const client = crypto.randomUUID();
    let sequence = 0;
    for (let turn = 0; this.#isRunning; turn++) {
      const order = { ref: `${client}/${sequence}`, amount: 1 + sequence % 9 };
      const attempt = kind === "retries"
        ? { idempotencyKey: order.ref }
        : undefined;
      const isSettled = await this.#call(command, order, attempt, turn);
      if (isSettled) this.#unknown.delete(order.ref);
      if (isSettled || kind === "givesUp") sequence++;
      await sleep(PAUSE_MS);
    }
  }

  /** Returns true if the call got a result, or an error of its handler. */
  async #call(
    command: Command,
    order: Order,
    attempt: Attempt | undefined,
    turn: number,
  ): Promise<boolean> {
    const services = [...this.#cluster.serving.values()];
    const service = services[turn % services.length];
    if (service === undefined) return false;
    try {
      this.acknowledged.push(await service.call(command, order, attempt));
      return true;
    } catch (error) {
      if (!(error instanceof CallError)) throw error;
      this.errors.add(error.code);
      if (error.code === "killed") this.#unknown.add(order.ref);
      return ["HandlerError", "HandlerBugError"].includes(error.name);
    }
  }
}
