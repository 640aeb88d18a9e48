/**
 * An unreliable `fetch` to the `RpcServer` of each member.
 *
 * Runtimes differ in how many microtasks their bodies and streams take. To stay
 * deterministic, these only make progress in events in which nothing else runs.
 *
 * @module
 */
import { fromJson } from "../../../../src/codec/json.ts";
import type { MemberId } from "../../../../src/core/types.ts";
import type { AnyGroup } from "../../../../src/host/raft_group.ts";
import type { FeedPipe } from "../../../../src/rpc/feeds.ts";
import { RpcServer } from "../../../../src/rpc/server.ts";
import type { SimRandom } from "../../../../src/simulator/base/prng.ts";
import type { SimGroup } from "../../../../src/simulator/world/group.ts";
import type { SimMember } from "../../../../src/simulator/world/member.ts";

export const BALANCER = "http://balancer";
export const CALLER = "remote";
/** Probability of each kind of fault, per request, response or chunk. */
const FAULT_RATE = 0.06;
/** Long enough for a request to arrive after its retry. */
const MAX_DELAY_MS = 6_000;

/** Called for each copy of a request for a command. */
type Observer = (input: unknown) => void;

export class HttpNetwork {
  /** The sender of the latest response or chunk. */
  lastSender: MemberId = 0;
  readonly #group: SimGroup;
  readonly #random: SimRandom;
  readonly #observer: Observer;

  constructor(group: SimGroup, random: SimRandom, observer: Observer) {
    this.#group = group;
    this.#random = random;
    this.#observer = observer;
  }

  readonly fetch = (url: string, init: RequestInit): Promise<Response> =>
    new Promise((resolve, reject) => {
      const { marks, members, time, world } = this.#group;
      const isBalanced = url.startsWith(BALANCER);
      const reset = () =>
        isBalanced
          ? resolve(new Response("Bad Gateway", { status: 502 }))
          : reject(new TypeError("Connection reset"));
      const send = () => {
        if (url.includes("/commands/")) {
          const { input } = Object(fromJson(JSON.parse(`${init.body}`)));
          this.#observer(input);
        }
        const member = members.find((it) => url.startsWith(`${toUrl(it)}/`)) ??
          this.#random.pick(members);
        const respond = (response: Response | undefined) =>
          this.#transmit(reset, () => {
            if (response === undefined) return reset();
            this.lastSender = member.id;
            resolve(response);
          });
        // A process that resumes runs each callback in an event of its own.
        const arrive = () =>
          member.handle === undefined ? reset() : member.host.process
            .run(() => this.#serve(member, url, init))
            .then(respond, (error) => time.fail(error));
        this.#transmit(reset, () => {
          if (!world.isCalm && !world.links.wake(member.id, arrive)) arrive();
        });
      };
      send();
      if (!this.#random.chance(2 * FAULT_RATE)) return;
      marks.hit("remoteRequestDuplicated");
      send();
    });

  #transmit(reset: () => void, deliver: () => void): void {
    const random = this.#random;
    const delayMs = random.below(random.chance(FAULT_RATE) ? MAX_DELAY_MS : 20);
    if (!random.chance(2 * FAULT_RATE)) this.#later(delayMs, deliver);
    else if (random.chance(0.8)) this.#later(delayMs, reset);
  }

  #later(delayMs: number, run: () => void): void {
    this.#group.time.later(delayMs, { type: "http" }, run);
  }

  async #serve(
    member: SimMember,
    url: string,
    { signal, ...init }: RequestInit,
  ): Promise<Response | undefined> {
    // Witnesses have no commands.
    const commands = Object.keys(member.handle?.commands ?? {});
    if (commands.length === 0 || this.#group.world.isCalm) return undefined;
    const server = new RpcServer(member.handle as AnyGroup, {
      expose: [...commands, "balance", "statement", "$watch"],
      authorize: () => CALLER,
    });
    const request = new Request(url, init);
    const [, route, name = ""] = new URL(url).pathname.split("/");
    if (route === "watch" && signal) {
      return await server.watch(request, this.#openPipe(member, signal));
    }
    const type = route === "commands" ? "command" : "query";
    return await server.call(request, type, name);
  }

  /** Keeps the order of its bytes, but can end or fall silent at any of them. */
  #openPipe({ host, id }: SimMember, signal: AbortSignal): FeedPipe {
    const [{ process }, { time }, random] = [host, this.#group, this.#random];
    let stream: ReadableStreamDefaultController<Uint8Array>;
    let [isBroken, lastAt] = [false, 0];
    const enqueue = (run: () => void) => {
      lastAt = Math.max(lastAt, time.now + random.below(20));
      this.#later(lastAt - time.now, run);
    };
    const deliver = (run: () => void) =>
      enqueue(() => {
        this.lastSender = id;
        if (!isBroken && !signal.aborted) run();
      });
    const write = (bytes: Uint8Array) => {
      deliver(() => {
        isBroken = random.chance(FAULT_RATE);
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
}

export function toUrl({ id }: SimMember): string {
  return `http://member-${id}`;
}
