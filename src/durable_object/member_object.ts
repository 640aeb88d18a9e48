/**
 * A Durable Object that runs one member. The first call or alarm starts the
 * member, and the next one after a failure restarts it.
 *
 * @module
 */
import { useDurableObjectKv } from "../../storage/kv/durable_object.ts";
import { KvStorage } from "../../storage/kv/kv_storage.ts";
import { WebSocketTransport } from "../../transports/websocket/mod.ts";
import { withoutToken } from "../../transports/websocket/token.ts";
import { decodeOwnCbor } from "../codec/cbor.ts";
import {
  copyError,
  isRaftError,
  messageOf,
  RaftError,
} from "../contracts/errors.ts";
import type { AnyGroup } from "../host/raft_group.ts";
import { GUARDED_BOOTSTRAP } from "../host/initial_members.ts";
import { startCustomMember } from "../member/start_member.ts";
import { asRetryable, type Call, isWrite } from "../rpc/server/calls.ts";
import { type Clock, systemClock } from "../util/clock.ts";
import { Log, toLogSink } from "../util/log.ts";
import { SharedTimer } from "../util/shared_timer.ts";
import { noop } from "../util/tasks.ts";
import { sleep, within } from "../util/timers.ts";
import { Alarm } from "./alarm.ts";
import { encodeFailure, serveCall } from "./encoding.ts";
import {
  acceptSocket,
  DurableObject,
  type ObjectMethods,
  type ObjectState,
  TICKET_HEADER,
  upgrade,
} from "./platform.ts";
import {
  isRemoved,
  markRemoved,
  register,
  registeredAddress,
  startRegistered,
} from "./registry.ts";
import type { DurableSettings } from "./settings.ts";

/** Milliseconds before a failed member or a failed `whileLeading` runs again. */
const RETRY_MS = 1_000;
/** Bounds the tickets that were never used. A peer that loses one dials again. */
const MAX_TICKETS = 1_024;

/**
 * One run of the member. Its transport accepts sockets even during discovery.
 */
interface Run {
  readonly transport: WebSocketTransport;
  readonly member: Promise<AnyGroup>;
  /** The earliest time at which the member may be restarted. */
  expiresAt: number;
}

/** Base class of `Member`, for both groups and witnesses. */
export class MemberObject<Group> extends DurableObject
  implements ObjectMethods {
  readonly #state: ObjectState;
  readonly #settings: DurableSettings;
  readonly #clock: Clock = systemClock();
  /** For the calls that wait for the member to start, however many they are. */
  readonly #startTimers = new SharedTimer(this.#clock);
  readonly #alarm: Promise<Alarm>;
  readonly #log: Log;
  readonly #tickets = new Set<string>();
  #run: Run | undefined;

  constructor(state: ObjectState, env: unknown, settings: DurableSettings) {
    super(state, env);
    this.#state = state;
    this.#settings = settings;
    this.#log = new Log(toLogSink(settings.member.log), "the object");
    this.#alarm = state.storage.getAlarm().then((storedAt) => {
      const alarm = new Alarm(state.storage, this.#clock, storedAt);
      this.#clock.planWakeUp = (wakeUp) => alarm.plan(wakeUp);
      return alarm;
    });
  }

  member(): Promise<Group> {
    return this.#ensureRunning().member as Promise<Group>; // the type of its machine
  }

  fetch(request: Request): Promise<Response> {
    return Promise.resolve(
      this.#tickets.delete(request.headers.get(TICKET_HEADER) ?? "")
        ? upgrade((socket) =>
          this.#ensureRunning().transport.accept(socket, { origin: null })
        )
        : new Response("Use connect() or fetch() of the group\n", {
          status: 404,
        }),
    );
  }

  async alarm(): Promise<void> {
    (await this.#alarm).ring();
    this.#ensureRunning();
  }

  balsaWake(): Promise<string> {
    this.#ensureRunning();
    if (this.#tickets.size >= MAX_TICKETS) this.#tickets.clear();
    const ticket = crypto.randomUUID();
    this.#tickets.add(ticket);
    return Promise.resolve(ticket);
  }

  balsaRegister(address?: string): Promise<string[]> {
    return register(this.#state, address);
  }

  async balsaCall(encoded: Uint8Array): Promise<Uint8Array> {
    const call = decodeOwnCbor(encoded) as Call; // from `DurableClient`
    const clock = this.#clock;
    const deadline = clock.now() + call.timeoutMs;
    let member: AnyGroup;
    try {
      member = await this.#startedWithin(call.timeoutMs);
    } catch (error) {
      const outcome = isWrite(call) ? "notAppended" : undefined;
      return encodeFailure(asRetryable(error, outcome));
    }
    const timeoutMs = Math.max(1, deadline - clock.now());
    return await serveCall(member, { ...call, timeoutMs });
  }

  #startedWithin(timeoutMs: number): Promise<AnyGroup> {
    const { member } = this.#ensureRunning();
    const notStarted = () =>
      new RaftError(
        "noLeader",
        "Cannot serve the call: the member has not yet bootstrapped or joined its group. Its log says what it waits for",
      );
    return within(member, timeoutMs, { clock: this.#startTimers }, notStarted);
  }

  #ensureRunning(): Run {
    if (this.#run !== undefined && this.#clock.now() < this.#run.expiresAt) {
      return this.#run;
    }
    const transport = new WebSocketTransport({
      ...this.#settings.transport,
      connect: async (url) => {
        const object = this.#settings.objectAt(withoutToken(url));
        return object === undefined
          ? new WebSocket(url)
          : await acceptSocket(await object.upgrade());
      },
    });
    const run = {
      transport,
      member: this.#start(transport),
      expiresAt: Infinity,
    };
    void this.#supervise(run);
    return this.#run = run;
  }

  async #start(transport: WebSocketTransport): Promise<AnyGroup> {
    const { id, storage } = this.#state;
    const { machine, member, objectAt, objects, registry } = this.#settings;
    const address = objects.find((object) =>
      `${objectAt(object)?.id}` === `${id}`
    );
    await this.#alarm;
    // A removed member would ask the voters about its removal. Their response
    // would start it once more, so the group would never hibernate.
    if (await isRemoved(this.#state)) {
      throw new RaftError(
        "removed",
        "Cannot start a member: this object was removed from its group. List a new name in `members` instead",
      );
    }
    const start = (changes: DurableSettings["member"] = {}) =>
      startCustomMember({
        ...member,
        // The registry remembers the other members.
        ...GUARDED_BOOTSTRAP,
        address,
        ...changes,
        machine: machine?.(),
        storage: new KvStorage({ open: () => useDurableObjectKv(storage) }),
        transport,
        clock: this.#clock,
      }).catch(addAdvice);
    const stored = await registeredAddress(this.#state);
    if (stored !== undefined && stored !== address) {
      // The object is no longer listed, or `url` has changed, but it is still a
      // member under its stored address.
      return await start({ address: stored, members: undefined });
    }
    if (address === undefined) {
      throw new RangeError(
        "Cannot start a member: the name of this object is not in `members`",
      );
    }
    if (stored !== undefined || registry === undefined) return await start();
    return await startRegistered(
      registry,
      this.#state,
      address,
      (registered) => {
        const isListed = registered.every((object) => objects.includes(object));
        // Keep the servers: after a restore, only they have the group.
        const listed = member.members as readonly string[]; // from `groupSettings`
        const members = [...new Set([...listed, ...registered])];
        return start(isListed ? {} : { members, join: true });
      },
    );
  }

  /** Supervises a run until it has released the storage. Never rejects. */
  async #supervise(run: Run): Promise<void> {
    let code: string | undefined;
    try {
      const member = await run.member;
      member.ready.then(() => this.#wakeNewcomers(member)).catch(noop);
      this.#lead(member).catch(noop);
      this.#settings.startWork?.(member);
      ({ code } = await member.closed);
      await member.stop();
    } catch (error) {
      if (isRaftError(error)) code ??= error.code;
      // The member has already logged its removal.
      if (code !== "removed") {
        this.#log.write("error", "stopped", messageOf(error));
      }
    }
    await run.transport.close();
    if (code === "removed" || code === "removedMember") {
      (await this.#alarm).cancel();
      // If this fails, the next run is removed again and repeats it.
      if (code === "removed") await markRemoved(this.#state).catch(noop);
    }
    run.expiresAt = this.#clock.now() + RETRY_MS;
  }

  /**
   * Sends each new object its first call, which creates it and makes it
   * join.
   */
  async #wakeNewcomers(member: AnyGroup): Promise<void> {
    const { objectAt, objects } = this.#settings;
    const { addresses, removedAddresses = [] } = member.status().conf;
    const known = addresses.map((one) => one.address).concat(removedAddresses);
    await Promise.all(
      objects.filter((object) => !known.includes(object)).map((object) =>
        objectAt(object)?.balsaWake()
      ),
    );
  }

  async #lead(member: AnyGroup): Promise<void> {
    const { whileLeading } = this.#settings;
    if (whileLeading === undefined) return;
    (await this.#alarm).stayAwake();
    await member.whileLeading(async (signal, term) => {
      while (!signal.aborted) {
        try {
          return await whileLeading(member, signal, term);
        } catch (cause) {
          if (signal.aborted) return;
          const message = `whileLeading has failed: ${messageOf(cause)}`;
          this.#log.write("error", "whileLeading", message, { cause });
          await sleep(RETRY_MS, { clock: this.#clock, signal });
        }
      }
    });
  }
}

/** An object keeps its old deployment's data, so a restored group needs new ones. */
function addAdvice(error: unknown): never {
  if (!isRaftError(error, "identityMismatch")) throw error;
  const message =
    `${error.message}. Correct the options, or list a new name in \`members\` instead of this object`;
  throw copyError(error, { message, cause: error });
}
