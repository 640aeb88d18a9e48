/**
 * The way from the client to the `RpcServer` of each host. Its addresses lead to
 * the cluster that is the group's home when a request arrives, so a late copy can
 * reach another cluster than its original.
 *
 * @module
 */
import { decodeResponse } from "../../../../../src/codec/client_cbor.ts";
import type { LocalHost } from "../../../../../src/host/local_host.ts";
import { hasParts } from "../../../../../src/rpc/client/http.ts";
import {
  CBOR_TYPE,
  type ResponseBody,
} from "../../../../../src/rpc/protocol.ts";
import type { RpcCall } from "../../../../../src/rpc/server/call_authorizer.ts";
import { RpcServer } from "../../../../../src/rpc/server/server.ts";
import type { SimRandom } from "../../../../../src/simulator/base/prng.ts";
import type { Clock } from "../../../../../src/util/clock.ts";
import { sleep } from "../../../../../src/util/timers.ts";
import { present } from "../../../present.ts";
import { bodyOf, bytesOf } from "../../../rpc/requests.ts";
import { BALANCER, sized } from "../../workloads/http_network.ts";
import { relayParts } from "../../workloads/response_parts.ts";
import type { Deployment, Server } from "../deployment.ts";
import type { Cluster } from "../moves/cluster.ts";
import { GROUP_NAME, newJournal } from "./journal.ts";
import type { Command, Ledger } from "./ledger.ts";
import { isImpatient, SLOW_HANDLER_MS } from "./plans.ts";

/** Long enough for a copy to arrive after a restore or a move. */
export const MAX_LATE_MS = 6_000;
/** As with a cache, `authorize` is slow only for a command's first runs. */
const SLOW_RUNS = 2;
const LIST = ["http://host-0", "http://host-1", "http://host-2"];
const AUTHORIZE_FAILURE = new Error("The user database is down");

export class Gateway {
  readonly addresses: readonly string[];
  home: Cluster;
  readonly #deployment: Deployment;
  readonly #ledger: Ledger;
  readonly #random: SimRandom;
  readonly #distanceMs: number;
  /** Requests that leave within this time may overtake each other. */
  readonly #jitterMs: number;
  /** Probability that a message is lost, and that it is late. Duplicates have twice that. */
  readonly #faultRate: number;
  readonly #servers = new WeakMap<LocalHost, RpcServer>();

  constructor(
    deployment: Deployment,
    ledger: Ledger,
    { home, isLossy }: { home: Cluster; isLossy: boolean },
  ) {
    const random = this.#random = deployment.random.fork("gateway");
    this.#deployment = deployment;
    this.#ledger = ledger;
    this.home = home;
    this.addresses = random.chance(0.5) ? [BALANCER] : LIST;
    this.#distanceMs = random.pick([0, 25, 50, 50]);
    this.#jitterMs = random.pick([1, 5, 30]);
    this.#faultRate = isLossy ? random.pick([0.01, 0.03, 0.1]) : 0;
  }

  readonly fetch = (url: string, init: RequestInit): Promise<Response> =>
    new Promise((resolve, reject) => {
      const random = this.#random;
      const { calls, once, order } = bodyOf(init);
      const commands = typeof once !== "object"
        ? []
        : calls.flatMap((call) => call ? [this.#find(call.input)] : []);
      for (const command of commands) {
        if (command.wasSent && command.historyId !== order?.historyId) {
          command.followedAt = this.#deployment.time.now;
        }
        command.wasSent = true;
        command.historyId = order?.historyId;
      }
      const reset = () =>
        url.startsWith(BALANCER)
          ? resolve(new Response("Bad Gateway", { status: 502 }))
          : reject(new TypeError("Connection reset"));
      const respond = (response: Response | undefined) =>
        this.#transmit(reset, () => {
          if (response === undefined) reset();
          else void this.#receive(response, init, commands).then(resolve);
        });
      const send = () =>
        this.#transmit(reset, () => this.#serve(url, init, respond));
      // Even a sound network has late copies: callers give up on slow requests.
      const mayBeLate = commands.length > 0 && commands.every(isImpatient);
      if (mayBeLate && random.chance(0.2)) {
        this.#later(random.below(MAX_LATE_MS), send);
      } else send();
      if (!this.#isFaulty(2)) return;
      this.#later(random.below(random.pick([1, 300, MAX_LATE_MS])), send);
    });

  #find(input: unknown): Command {
    return present(this.#ledger.commands[Object(input).id]);
  }

  #isFaulty(factor = 1): boolean {
    return !this.#deployment.isCalm &&
      this.#random.chance(factor * this.#faultRate);
  }

  #drawDelay(): number {
    const spreadMs = this.#isFaulty() ? MAX_LATE_MS : this.#jitterMs;
    return this.#distanceMs + this.#random.below(spreadMs);
  }

  #transmit(reset: () => void, deliver: () => void): void {
    if (!this.#isFaulty()) this.#later(this.#drawDelay(), deliver);
    else if (this.#random.chance(0.8)) this.#later(this.#drawDelay(), reset);
  }

  #later(delayMs: number, run: () => void): void {
    this.#deployment.time.later(delayMs, { type: "http" }, run);
  }

  #serve(
    url: string,
    { signal: _, ...init }: RequestInit,
    respond: (response: Response | undefined) => void,
  ): void {
    const { time } = this.#deployment;
    const { servers } = this.home;
    const at = LIST.findIndex((address) => url.startsWith(address));
    const server = at < 0
      ? this.#random.pick(servers)
      : present(servers[at % servers.length]);
    if (this.home.catalogOf(server) === undefined) return respond(undefined);
    const { process } = server;
    const rpc = this.#rpcOf(server);
    const headers = sized(init.headers, bytesOf(init));
    const drawDelay = () => this.#isFaulty() ? undefined : this.#drawDelay();
    process.run(() =>
      rpc.call(new Request(url, { ...init, headers }), undefined, GROUP_NAME)
    ).then((response) => {
      respond(
        hasParts(response)
          ? relayParts(response, { drawDelay, process, time })
          : response,
      );
    }, (error) => {
      if (error !== AUTHORIZE_FAILURE) return time.fail(error);
      respond(new Response("Internal Server Error", { status: 500 }));
    });
  }

  async #receive(
    response: Response,
    { signal }: RequestInit,
    [first, second]: readonly Command[],
  ): Promise<Response> {
    if (hasParts(response)) return response;
    const { headers, status } = response;
    const bytes = new Uint8Array(await response.arrayBuffer());
    const body: ResponseBody = headers.get("content-type") === CBOR_TYPE
      ? decodeResponse(bytes) as ResponseBody
      : {};
    if (body.restoredThrough !== undefined) {
      this.#deployment.marks.hit(
        signal?.aborted ? "remoteLateCopyMetNewLog" : "remoteLogReplaced",
      );
    }
    const isContinued = first?.costMs === SLOW_HANDLER_MS &&
      first.caller === second?.caller && second.authorizeCount === 1 &&
      body.results?.every((result) => result && !result.error);
    if (isContinued) {
      this.#deployment.marks.hit(
        body.isLeader ? "remoteCutOnLeader" : "remoteCutOnFollower",
      );
    }
    return new Response(bytes, { status, headers: sized(headers, bytes) });
  }

  #rpcOf({ host, process }: Server): RpcServer {
    return this.#servers.getOrInsertComputed(
      present(host),
      (host) =>
        new RpcServer(host, {
          newMachine: newJournal,
          expose: ["append", "last"],
          authorize: (call: RpcCall) => this.#authorize(call, process),
        } as never),
    );
  }

  async #authorize(
    { input, type }: RpcCall,
    clock: Clock,
  ): Promise<string | undefined> {
    if (type === "query") return "auditor";
    const command = this.#find(input);
    const { authorizeMs, policy } = command;
    const count = ++command.authorizeCount;
    if (authorizeMs > 0 && count <= SLOW_RUNS) {
      await sleep(authorizeMs, { clock });
    }
    const decision = policy === "vary"
      ? this.#random.pick(["admit", "deny", "throw"])
      : policy;
    if (decision === "throw" || decision === "throwOnce" && count === 1) {
      throw AUTHORIZE_FAILURE;
    }
    if (decision === "deny") return void (command.wasDenied = true);
    command.wasAdmitted = true;
    return command.caller;
  }
}
