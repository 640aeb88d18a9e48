/**
 * An unreliable `fetch` to the `RpcServer` of each member.
 *
 * Runtimes differ in how many microtasks their bodies and streams take. To stay
 * deterministic, these only make progress in events in which nothing else runs.
 *
 * After the faults, it serves only live queries, and does so reliably.
 *
 * @module
 */
import type { MemberId } from "../../../../src/core/types.ts";
import type { AnyGroup } from "../../../../src/host/raft_group.ts";
import { hasParts } from "../../../../src/rpc/client/http.ts";
import type { FeedPipe } from "../../../../src/rpc/server/feeds.ts";
import { CBOR_TYPE } from "../../../../src/rpc/protocol.ts";
import { RpcServer } from "../../../../src/rpc/server/server.ts";
import type { MarkCounter } from "../../../../src/simulator/base/marks.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { VirtualTime } from "../../../../src/simulator/base/virtual_time.ts";
import type { SimProcess } from "../../../../src/simulator/platform/process.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";
import { noop } from "../../../../src/util/tasks.ts";
import { sleep } from "../../../../src/util/timers.ts";
import type { RemoteMark } from "../marks.ts";
import { CARD_QUERIES } from "./cards.ts";
import { identify, USER_HEADER } from "./remote_checks.ts";
import type { RemoteTraffic } from "./remote_traffic.ts";
import { relayParts } from "./response_parts.ts";
import { bodyOf, bytesOf } from "../../rpc/requests.ts";

export const BALANCER = "http://balancer";
/** Probability of each kind of fault, per request, response, call or chunk. */
const FAULT_RATE = 0.06;
/** Long enough for a request to arrive after its retry. */
const MAX_DELAY_MS = 6_000;
/** Probability that one run of a member does not expose a name. */
const HIDDEN_RATE = 0.15;
/** The time of a message that has no fault, without its jitter. */
const DISTANCES_MS = [0, 0, 25, 100];
/** Limits the time of a slow `authorize`. The longest makes the client hedge. */
const MAX_AUTHORIZE_MS = [20, 200, 200, 4_000];
const AUTHORIZE_FAILURE = new Error("The user database is down");

interface NetworkParts {
  readonly group: SimGroup;
  readonly marks: MarkCounter<RemoteMark>;
  readonly random: SimRandom;
  readonly traffic: RemoteTraffic;
}

export class HttpNetwork {
  /** The sender of the latest response or chunk. */
  lastSender: MemberId = 0;
  readonly #group: SimGroup;
  readonly #marks: MarkCounter<RemoteMark>;
  readonly #random: SimRandom;
  readonly #traffic: RemoteTraffic;
  readonly #distanceMs: number;
  /** One for each run of a member, and another one after the faults. */
  readonly #servers = new WeakMap<object, RpcServer>();
  readonly #calmServers = new WeakMap<object, RpcServer>();

  constructor({ group, marks, random, traffic }: NetworkParts) {
    this.#group = group;
    this.#marks = marks;
    this.#random = random;
    this.#traffic = traffic;
    this.#distanceMs = random.pick(DISTANCES_MS);
  }

  readonly fetch = (url: string, init: RequestInit): Promise<Response> =>
    new Promise((resolve, reject) => {
      const { time, world } = this.#group;
      const body = init.body ? bodyOf(init) : undefined;
      const isLive = body?.type === "live";
      const attempt = body && !isLive
        ? this.#traffic.sent(body, init.signal)
        : undefined;
      const isServed = () => !world.isCalm || isLive;
      const receive = async (response: Response) => {
        const { headers, status } = response;
        if (attempt === undefined && response.ok) return resolve(response);
        if (hasParts(response)) {
          attempt?.ended();
          return resolve(response);
        }
        const bytes = new Uint8Array(await response.arrayBuffer());
        // A member that has served a call responds in CBOR.
        attempt?.ended(
          headers.get("content-type") === CBOR_TYPE ? bytes : undefined,
        );
        resolve(
          new Response(bytes, { status, headers: sized(headers, bytes) }),
        );
      };
      const reset = () => {
        if (url.startsWith(BALANCER)) {
          return void receive(new Response("Bad Gateway", { status: 502 }));
        }
        attempt?.ended();
        reject(new TypeError("Connection reset"));
      };
      const send = () => {
        const member = this.#route(url);
        const respond = (sent: Response | undefined) => {
          const response = attempt && sent && hasParts(sent)
            ? this.#relay(member, sent)
            : sent;
          this.#transmit(reset, () => {
            if (response === undefined) return reset();
            this.lastSender = member.id;
            void receive(response);
          });
        };
        // A process that resumes runs each callback in an event of its own.
        const arrive = () =>
          member.handle === undefined ? reset() : member.host.process
            .run(() => {
              attempt?.arrived();
              return isServed()
                ? this.#serve(member, url, init, attempt === undefined)
                : Promise.resolve(undefined);
            })
            .then(respond, (error) => {
              if (error !== AUTHORIZE_FAILURE) return time.fail(error);
              respond(new Response("Internal Server Error", { status: 500 }));
            });
        this.#transmit(reset, () => {
          // A proxy may refuse one copy of a request, and pass on the other.
          if (this.#isFaulty(FAULT_RATE / 2)) respond(this.#limitRate());
          else if (isServed() && !world.links.wake(member.id, arrive)) {
            arrive();
          }
        });
      };
      send();
      if (!this.#isFaulty(3 * FAULT_RATE)) return;
      this.#marks.hit("remoteRequestDuplicated");
      // A late copy meets a state in which its calls would end differently.
      if (this.#random.chance(0.5)) send();
      else this.#later(this.#random.below(MAX_DELAY_MS), send);
    });

  /** After the faults, every address leads to a member that can serve. */
  #route(url: string): SimMember {
    const { members, oracle, world } = this.#group;
    if (!world.isCalm) {
      return members.find((it) => url.startsWith(`${toUrl(it)}/`)) ??
        this.#random.pick(members);
    }
    return this.#random.pick(
      this.#group.settledMembers().filter(({ id }) =>
        !oracle.committed.isWitness(id)
      ),
    );
  }

  #isFaulty(rate: number): boolean {
    return !this.#group.world.isCalm && this.#random.chance(rate);
  }

  #limitRate(): Response {
    const [hasHeader, seconds] = [
      this.#random.chance(0.5),
      this.#random.below(4),
    ];
    this.#marks.hit(hasHeader ? "remoteToldToWait" : "remoteRateLimited");
    const headers = hasHeader ? { "retry-after": `${seconds}` } : {};
    return new Response("Too Many Requests", { status: 429, headers });
  }

  #transmit(reset: () => void, deliver: () => void): void {
    const random = this.#random;
    const delayMs = this.#distanceMs + random.below(
      this.#isFaulty(FAULT_RATE) ? MAX_DELAY_MS : 20,
    );
    if (!this.#isFaulty(2 * FAULT_RATE)) this.#later(delayMs, deliver);
    else if (random.chance(0.8)) this.#later(delayMs, reset);
  }

  #relay({ host: { process }, id }: SimMember, response: Response): Response {
    this.#marks.hit("remoteAnsweredInParts");
    return relayParts(response, {
      process,
      time: this.#group.time,
      drawDelay: () =>
        this.#isFaulty(FAULT_RATE)
          ? undefined
          : this.#distanceMs + this.#random.below(20),
      onDelivery: () => this.lastSender = id,
    });
  }

  #later(delayMs: number, run: () => void): void {
    this.#group.time.later(delayMs, { type: "http" }, run);
  }

  async #serve(
    member: SimMember,
    url: string,
    { signal, ...init }: RequestInit,
    isStream: boolean,
  ): Promise<Response | undefined> {
    const server = this.#serverOf(member);
    if (server === undefined) return undefined;
    const pipe = isStream && signal
      ? this.#openPipe(member, signal)
      : undefined;
    if (init.body === undefined) {
      return await server.watch(new Request(url, init), pipe);
    }
    const headers = sized(
      init.headers,
      bytesOf(init),
    );
    return await server.call(new Request(url, { ...init, headers }), pipe);
  }

  /** Servers differ in what they admit, and so do the copies of a request. */
  #serverOf({ handle, host: { process } }: SimMember): RpcServer | undefined {
    const commands = Object.keys(handle?.commands ?? {});
    // Witnesses have no commands.
    if (handle === undefined || commands.length === 0) return undefined;
    const servers = this.#group.world.isCalm
      ? this.#calmServers
      : this.#servers;
    const server = servers.get(handle) ??
      new RpcServer(handle as AnyGroup, {
        expose: [
          ...commands,
          "balance",
          "statement",
          ...Object.keys(CARD_QUERIES),
        ]
          .filter(() => !this.#isFaulty(HIDDEN_RATE)).concat("$watch"),
        authorize: ({ name, request }) => {
          const throws = this.#isFaulty(FAULT_RATE);
          const decide = () => {
            if (throws) throw AUTHORIZE_FAILURE;
            return identify(`${request.headers.get(USER_HEADER)}`, name);
          };
          if (!this.#isFaulty(FAULT_RATE)) return decide();
          const ms = this.#random.below(this.#random.pick(MAX_AUTHORIZE_MS));
          return sleep(ms, { clock: process }).then(decide);
        },
      });
    servers.set(handle, server);
    return server;
  }

  #openPipe(
    { host: { process }, id }: SimMember,
    signal: AbortSignal,
  ): FeedPipe {
    return openPipe({
      process,
      random: this.#random,
      time: this.#group.time,
      isFaulty: () => this.#isFaulty(FAULT_RATE),
      onDelivery: () => this.lastSender = id,
    }, signal);
  }
}

interface PipeParts {
  /** The process that writes. */
  readonly process: SimProcess;
  readonly random: SimRandom;
  readonly time: VirtualTime;
  readonly isFaulty?: () => boolean;
  readonly onDelivery?: () => void;
}

/** Keeps the order of its bytes, but can end or fall silent at any of them. */
export function openPipe(
  { isFaulty = () => false, onDelivery, process, random, time }: PipeParts,
  signal: AbortSignal,
): FeedPipe {
  let stream: ReadableStreamDefaultController<Uint8Array>;
  let [isBroken, lastAt] = [false, 0];
  const enqueue = (run: () => void) => {
    lastAt = Math.max(lastAt, time.now + random.below(20));
    time.later(lastAt - time.now, { type: "http" }, run);
  };
  const deliver = (run: () => void) =>
    enqueue(() => {
      onDelivery?.();
      if (!isBroken && !signal.aborted) run();
    });
  const write = (bytes: Uint8Array) => {
    // A killed process may keep running briefly.
    if (process.isOver) return new Promise<void>(noop);
    deliver(() => {
      isBroken = isFaulty();
      if (!isBroken) return stream.enqueue(bytes);
      stream.enqueue(bytes.subarray(0, random.below(bytes.length)));
      if (random.chance(0.8)) stream.close();
    });
    return process.outside(new Promise<void>(enqueue));
  };
  const closed = new Promise<undefined>((_, reject) => {
    const hangUp = () => enqueue(() => process.enter(reject));
    if (signal.aborted) hangUp();
    else signal.addEventListener("abort", hangUp);
  });
  // The server may refuse the request, and never look at the writer.
  closed.catch(() => {});
  const close = () => Promise.resolve(deliver(() => stream.close()));
  return {
    readable: new ReadableStream({ start: (it) => void (stream = it) }),
    writable: { getWriter: () => ({ close, closed, write }) },
  };
}

export function toUrl({ id }: SimMember): string {
  return `http://member-${id}`;
}

/** A body without a length is read as a stream, whose chunks runtimes choose. */
export function sized(
  given: RequestInit["headers"],
  body: Uint8Array,
): Headers {
  const headers = new Headers(given);
  headers.set("content-length", `${body.length}`);
  return headers;
}
