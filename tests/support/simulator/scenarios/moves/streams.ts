/**
 * Live queries and feeds of one tenant, in its hosts and over HTTP. A stream
 * continues or throws, unless its owner has stopped it.
 *
 * @module
 */
import { isRaftError } from "../../../../../src/contracts/errors.ts";
import type { LocalHost } from "../../../../../src/host/local_host.ts";
import type { ClientFor } from "../../../../../src/rpc/client/mod.ts";
import { createHttpClient } from "../../../../../src/rpc/client/client.ts";
import { RpcServer } from "../../../../../src/rpc/server/server.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import { fail } from "../../../../../src/simulator/base/violation.ts";
import {
  SimClock,
  SimProcess,
} from "../../../../../src/simulator/platform/process.ts";
import { present } from "../../../present.ts";
import { openPipe, sized } from "../../workloads/http_network.ts";
import type { Server } from "../deployment.ts";
import { newShop, type Shop } from "./machines.ts";
import type { Site, World } from "./site.ts";
import { bytesOf, isWrite } from "../../../rpc/requests.ts";

type Source = Pick<ClientFor<typeof newShop>, "live" | "watch">;
const KINDS = ["live query", "feed"] as const;

interface OpenStream {
  readonly what: string;
  readonly site: Site;
  readonly seen: Set<string>;
  /** Returns true if the stream's owner has stopped it. */
  readonly isStopped: () => boolean;
  /** A write that began after the stream had opened. */
  expected?: string;
  /** A feed shows nothing of its opening, so only an event proves it. */
  isOpen: boolean;
}

const servers = new WeakMap<LocalHost, RpcServer>();

export class Streams {
  /** The remote writes that a move has refused with the outcome `notAppended`. */
  readonly refused = new Set<string>();
  readonly #world: World;
  readonly #name: string;
  readonly #random: SimRandom;
  readonly #open = new Set<OpenStream>();

  constructor(world: World, name: string) {
    this.#world = world;
    this.#name = name;
    this.#random = world.deployment.random.fork(`streams of ${name}`);
  }

  /** Describes a stream that has neither thrown nor shown the last write. */
  get difference(): string | null {
    const late = [...this.#open].find(({ expected, isStopped, seen }) =>
      expected !== undefined && !seen.has(expected) && !isStopped()
    );
    return late ? `${late.what} has not shown ${late.expected}` : null;
  }

  expect(site: Site, key: string): void {
    for (const stream of this.#open) {
      if (stream.site === site && stream.isOpen) stream.expected = key;
    }
  }

  readLocally(site: Site, server: Server, shop: Shop): void {
    const { process } = server;
    const isStopped = () => process.isOver || server.isStopping;
    const kind = this.#random.pick(KINDS);
    this.#world.deployment.spawn(() =>
      this.#read("readLocally", kind, shop, { site, isStopped })
    );
  }

  /** Reopens its stream after each error, until the faults have ended. */
  async readRemotely(findSite: () => Site): Promise<void> {
    for (;;) {
      await this.#world.pause(this.#random, 6_000);
      if (this.#world.deployment.isCalm) return;
      const site = findSite();
      const owner = { site, isStopped: () => false };
      const kind = this.#random.pick(KINDS);
      await this.#read("readRemotely", kind, this.#connect(site), owner);
    }
  }

  /** Follows moves as the guide's client does, without idempotency keys. */
  async writeRemotely(site: Site): Promise<void> {
    const { deployment, sites } = this.#world;
    const maxPauseMs = this.#random.pick([300, 3_000]);
    for (let client = this.#connect(site); !deployment.isCalm;) {
      await this.#world.pause(this.#random, maxPauseMs);
      const key = this.#world.newKey("remote");
      await client.commands.write(key).catch((error) => {
        if (!isRaftError(error)) throw error;
        const { code, movedTo = "", outcome } = error;
        // Other refusals are stored in a session, which a restore may roll back.
        const isMove = code === "groupMoved" || code === "groupMoving";
        if (isMove && outcome === "notAppended") this.refused.add(key);
        if (code !== "groupMoved") return;
        if (outcome === "notAppended") deployment.marks.hit("moveFollowed");
        client = this.#connect(
          present(sites.find(({ name }) => movedTo.startsWith(name))),
        );
      });
    }
  }

  #connect(site: Site): ClientFor<typeof newShop> {
    const clock = new SimProcess({
      host: 0,
      generation: 0,
      time: this.#world.deployment.time,
      clock: new SimClock(1),
      random: this.#random.fork(this.#world.newKey("clock")),
      turnMs: 0,
      jitterMs: 0,
      roundsDown: false,
    });
    return createHttpClient({
      addresses: ["http://balancer"],
      clock,
      fetch: async (url, init) => {
        // A proxy may repeat a request without the client's knowledge.
        if (isWrite(init) && this.#random.chance(0.2)) {
          await this.#fetch(site, url, init);
          await this.#world.pause(this.#random, 2_900);
        }
        return await this.#fetch(site, url, init);
      },
      headers: undefined,
      sharing: "task",
    }) as never;
  }

  async #read(
    operation: "readLocally" | "readRemotely",
    kind: (typeof KINDS)[number],
    source: Source,
    owner: Pick<OpenStream, "isStopped" | "site">,
  ): Promise<void> {
    const { site } = owner;
    const what = `a ${kind} of "${this.#name}" in ${site.name} (${operation})`;
    const stream = { ...owner, what, seen: new Set<string>(), isOpen: false };
    let end = site.pairs.begin(operation);
    const show = (keys: readonly string[]) => {
      for (const key of keys) stream.seen.add(key);
      stream.isOpen = true;
      end();
      end = site.pairs.begin(operation);
    };
    this.#open.add(stream);
    try {
      if (kind === "feed") {
        for await (const { event } of source.watch()) {
          if (stream.seen.has(event)) {
            fail("changeFeed", `${what} repeats ${event}`);
          }
          show([event]);
        }
      } else {
        for await (const rows of source.live.writes()) {
          show(rows.map(([key]) => key));
        }
      }
      if (!owner.isStopped()) {
        fail("changeFeed", `${what} has ended without an error`);
      }
    } catch (error) {
      if (!isRaftError(error)) throw error;
    } finally {
      this.#open.delete(stream);
      end(stream.isOpen && !owner.isStopped());
    }
  }

  /** A load balancer in front of the site's current hosts. */
  async #fetch(
    site: Site,
    url: string,
    { signal, ...init }: RequestInit,
  ): Promise<Response> {
    const { time } = this.#world.deployment;
    const random = this.#random;
    await this.#world.pause(random, 20);
    const response = await site.call(async (_, { host, process }) => {
      const server = servers.get(host as LocalHost) ??
        new RpcServer(host as LocalHost, {
          newMachine: newShop,
          expose: ["write", "writes", "$watch"],
          authorize: () => "user",
        } as never);
      servers.set(host as LocalHost, server);
      const pipe = openPipe({ process, random, time }, signal as AbortSignal);
      if (init.body === undefined) {
        return await server.watch(new Request(url, init), pipe, this.#name);
      }
      const headers = sized(
        init.headers,
        bytesOf(init),
      );
      return await server.call(
        new Request(url, { ...init, headers }),
        pipe,
        this.#name,
      );
    }).catch((error) => {
      if (!isRaftError(error)) time.fail(error);
      return new Response("Bad Gateway", { status: 502 });
    });
    await this.#world.pause(random, 20);
    return response;
  }
}
