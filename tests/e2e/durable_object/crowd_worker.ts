/** One object that serves `rpcApp`, and counts the timers that it has set. */
import { defineMachine } from "../../../mod.ts";
import { durableGroup } from "../../../src/durable_object/mod.ts";
import { hostClock } from "../../../src/host/engine/host_clock.ts";
import { createHttpClient } from "../../../src/rpc/client/client.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { systemClock } from "../../../src/util/clock.ts";

interface Env {
  readonly MEMBER: {
    getByName(name: string, options: { locationHint: string }): Member;
  };
}

interface Crowd {
  readonly liveCount: number;
  readonly queryCount: number;
}

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { increment: { run: (state) => ++state.total } },
  queries: { total: (state) => state.total },
});
export type NewCounter = typeof newCounter;
const group = durableGroup({ members: ["apac-ne"], machine: newCounter });

const { clearTimeout: clear, setTimeout: set } = globalThis;
const active = new Set<unknown>();
let peak = 0;
Object.assign(globalThis, {
  setTimeout(callback: () => void, ms: number): unknown {
    const timer = set(() => (active.delete(timer), callback()), ms);
    peak = Math.max(peak, active.add(timer).size);
    return timer;
  },
  clearTimeout: (timer: number) => (active.delete(timer), clear(timer)),
});

export class Member extends group.Member {
  #app: { fetch(request: Request): Response | Promise<Response> } | undefined;

  override async fetch(request: Request): Promise<Response> {
    const member = await this.member();
    this.#app ??= rpcApp(member, {
      expose: ["increment", "total"],
      authorize: ({ request }) => request.headers.get("caller") ?? "anyone",
    });
    return await this.#app.fetch(request);
  }

  /**
   * Opens the live queries, runs the one-off queries concurrently, and returns the
   * distinct totals that they saw. The clients run inside the object, so they need
   * no sockets, and share one timer for their timeouts.
   */
  async crowd({ liveCount, queryCount }: Crowd): Promise<number[]> {
    const clock = hostClock(systemClock(), console.error);
    const newClient = (caller: number) =>
      createHttpClient({
        addresses: ["http://object"],
        clock,
        sharing: "none",
        headers: { caller: `${caller}` },
        fetch: (url, init) => this.fetch(new Request(url, init)),
      });
    const readers = [];
    for (let at = 0; at < liveCount; at++) {
      const reader = newClient(at).live.total()[Symbol.asyncIterator]();
      readers.push({ reader, first: reader.next() });
      if (at % 10 === 9) await Promise.all(readers.map((one) => one.first));
    }
    const totals = await Promise.all(
      Array.from(
        { length: queryCount },
        (_, at) =>
          newClient(at).queries.total(undefined, { timeoutMs: 60_000 }),
      ),
    );
    await (await this.member()).commands.increment();
    for (const { reader } of readers) totals.push((await reader.next()).value);
    return [...new Set(totals)];
  }

  /** Reads while the application holds all timers, and returns how it ended. */
  async starve(): Promise<string[]> {
    const member = await this.member();
    const timers: number[] = [];
    try {
      for (;;) timers.push(Number(set(() => {}, 60_000)));
    } catch {
      const failure = await member.queries.total().catch(({ code }) => code);
      return [failure, (await member.closed).message];
    } finally {
      for (const timer of timers) clear(timer);
    }
  }
}

export default {
  async fetch(request: Request, env: Env): Promise<Response> {
    const object = env.MEMBER.getByName("apac-ne", { locationHint: "apac-ne" });
    switch (new URL(request.url).pathname) {
      case "/peak":
        return Response.json(peak);
      case "/crowd":
        return Response.json(await object.crowd(await request.json()));
      case "/starve":
        return Response.json(await object.starve());
      case "/increment":
        return Response.json(await group.connect(env).commands.increment());
      default:
        return await object.fetch(request);
    }
  },
};
