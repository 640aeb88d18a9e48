/**
 * Both ends of the requests that a writer sends to the leader: claiming the lock,
 * renewing it, and forwarding calls. Each may be lost or duplicated.
 *
 * @module
 */
import * as z from "zod/mini";
import { decodeCbor, encodeCbor } from "../codec/cbor.ts";
import { parseWith } from "../codec/parse.ts";
import { accessOf } from "../host/access.ts";
import type { RaftGroup } from "../host/raft_group.ts";
import type { Clock } from "../util/clock.ts";
import { isObject } from "../util/is_object.ts";
import { noop } from "../util/tasks.ts";
import { Ticker, within } from "../util/timers.ts";
import { isInstance } from "../util/realm.ts";
import type { Part } from "../codec/sqlite_format.ts";
import type { SqliteMachine } from "./machine.ts";
import type { SqlOutcome } from "./sql_error.ts";
import type { Statement } from "./statements.ts";
import { WriteLock } from "./write_lock.ts";
import type { SqlValue } from "./types.ts";

export type SqliteGroup = RaftGroup<
  Part,
  boolean,
  Statement,
  SqlOutcome | null,
  never
>;

/** Calls that a follower asks the leader to run. */
export interface ForwardedBatch {
  readonly member: number;
  readonly id: number;
  /**
   * The database version at the sender. The batch is void once a later round
   * records a receipt for the sender, so it runs at most once, and never after
   * the sender has run the calls itself.
   */
  readonly after: number;
  readonly calls: readonly (readonly Statement[])[];
}

/** How long a member waits for the leader before it retries or runs locally. */
const RESPONSE_TIMEOUT_MS = 1_000;
const RENEW_MS = 200;

const VALUE = z.custom<SqlValue>((value: unknown) =>
  isInstance(value, Uint8Array) || !isObject(value)
);
const REQUEST = z.union([
  z.strictObject({
    member: z.int(),
    id: z.int(),
    after: z.int(),
    calls: z.array(z.array(
      z.tuple([z.string(), z.array(VALUE), z.record(z.string(), VALUE)]),
    )),
  }),
  z.strictObject({ member: z.int(), turnMs: z.number() }),
  z.strictObject({ renews: z.int() }),
]);

export class Coordinator {
  readonly #group: SqliteGroup;
  readonly #machine: SqliteMachine;
  readonly #clock: Clock;
  readonly #lock: WriteLock;
  readonly #requestName: string;
  #leader: number | null = null;
  /** Wakes the writer, which waits for one thing at a time. */
  #wake = noop;

  /**
   * @param take Queues a batch. Resolves once the batch has run or been
   * dropped.
   */
  constructor(
    group: SqliteGroup,
    machine: SqliteMachine,
    clock: Clock,
    take: (batch: ForwardedBatch) => Promise<void>,
  ) {
    this.#group = group;
    this.#machine = machine;
    this.#clock = clock;
    this.#lock = new WriteLock(clock);
    this.#requestName = `sqlite-${group.group}`;
    machine.onApplied = (part, isAccepted) => {
      if (part && isAccepted && !part.commit) this.#lock.extend(part.member);
      else if (part) this.#lock.end(part.member);
      this.#wake();
    };
    const unregister = group.host.respond(this.#requestName, async (data) => {
      const bytes = Uint8Array.fromBase64(String(data));
      const request = parseWith(REQUEST, decodeCbor(bytes));
      if (!this.isLeader) return null;
      if ("renews" in request) {
        this.#lock.extend(request.renews);
        return null;
      }
      const version = "turnMs" in request
        ? await this.#grant(request.member, request.turnMs)
        : await take(request).then(() => machine.summary.version);
      // The follower cannot continue until it has applied this version.
      accessOf(group)?.flushCommitNotice(request.member);
      return version;
    });
    this.#followLeader().then(unregister);
  }

  get isLeader(): boolean {
    return this.#leader === this.#group.id;
  }

  /** Runs `work` with the write lock. Skips it if the claim must be repeated. */
  async withLock(holdMs: number, work: () => Promise<void>): Promise<void> {
    const [member, clock] = [this.#group.id, this.#clock];
    const onTick = () => {
      if (this.isLeader) this.#lock.extend(member);
      else this.#send({ renews: member }, noop);
    };
    const renewals = new Ticker({ clock, tickMs: RENEW_MS, onTick }).start();
    try {
      // The wait is limited, because read-only transactions run between claims.
      const isGranted = this.isLeader
        ? await within(this.#grant(member, holdMs), RESPONSE_TIMEOUT_MS, {
          clock,
        }).catch(() => null) !== null
        : await this.#ask({ member, turnMs: holdMs }, () => false);
      if (isGranted) await work();
    } finally {
      renewals.stop();
    }
  }

  /** Resolves when the batch's receipt has arrived, or is no longer expected. */
  async forward(batch: ForwardedBatch): Promise<void> {
    const receipt = () => this.#machine.summary.receipts.get(batch.member);
    await this.#ask(batch, () => receipt()?.batch === batch.id);
  }

  /**
   * The leader responds with its version. Waits for that version or for `isDone`,
   * and gives up on a timeout, a leader change or a stop.
   */
  async #ask(request: object, isDone: () => boolean): Promise<boolean> {
    let version = Infinity;
    this.#send(request, (response) => {
      if (typeof response === "number") version = response;
      this.#wake();
    });
    const isMet = () => isDone() || this.#machine.summary.version >= version;
    const leader = this.#leader;
    let isLate = false;
    const timer = this.#clock.setTimer(() => {
      isLate = true;
      this.#wake();
    }, RESPONSE_TIMEOUT_MS);
    const isOver = () =>
      isLate || leader !== this.#leader || this.#group.status().stopped;
    while (!isMet() && !isOver()) {
      await new Promise<void>((resolve) => this.#wake = resolve);
    }
    this.#clock.clearTimer(timer);
    return isMet();
  }

  #send(request: object, receive: (response: unknown) => void): void {
    const { members } = this.#group.status();
    const address = members.find(({ id }) => id === this.#leader)?.address;
    if (address === undefined) return;
    const data = encodeCbor(request).toBase64();
    this.#group.host.request(address, this.#requestName, data)
      .then(receive, noop);
  }

  async #grant(member: number, holdMs: number): Promise<number | null> {
    // A follower can apply its write before the leader does. Its next claim
    // would then grant the lock to another member at the older version.
    const { appliedIndex, commitIndex } = this.#group.status();
    if (appliedIndex < commitIndex) await this.#group.barrier().catch(noop);
    if (!this.isLeader) return null;
    const isGranted = await this.#lock.claim(member, holdMs) === "granted";
    return isGranted ? this.#machine.summary.version : null;
  }

  async #followLeader(): Promise<void> {
    const follow = (leader: number | null) => {
      if (leader !== this.#leader) this.#lock.clear();
      this.#leader = leader;
      this.#wake();
    };
    for await (const _ of this.#group.events()) {
      follow(this.#group.status().leader);
    }
    follow(null);
  }
}
