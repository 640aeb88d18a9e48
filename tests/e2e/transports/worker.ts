/**
 * A worker with a Durable Object. The object runs a member that exchanges its
 * messages with `fetch`. `worker_test.ts` bundles and starts this file.
 *
 * @module
 */
import { startCustomMember } from "../../../src/member/start_member.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { helloToArray } from "../../../src/codec/schema.ts";
import type { RawPeer } from "../../../src/testing/suites/transport_host.ts";
import { transportCases } from "../../../src/testing/mod.ts";
import {
  encodeControlFrame,
  FRAME_KIND,
  PROTOCOL_VERSIONS,
} from "../../../src/codec/wire.ts";
import { useDurableObjectKv } from "../../../storage/kv/durable_object.ts";
import type { DurableObjectStorage } from "../../../storage/kv/durable_object.ts";
import { KvStorage } from "../../../storage/kv/mod.ts";
import { HttpTransport } from "../../../transports/http/mod.ts";
import { DEFAULT_PATH } from "../../../transports/http/streams.ts";

/** The settings of the test. */
interface Environment {
  /** Addresses of all members. The worker is member 2. */
  readonly ADDRESSES: readonly string[];
  /** The shared secret, or an empty text. */
  readonly SECRET: string;
  readonly MEMBER: {
    idFromName(name: string): unknown;
    get(id: unknown): { fetch(request: Request): Promise<Response> };
  };
}

function start(
  addresses: readonly string[],
  storage: DurableObjectStorage,
  transport: HttpTransport,
) {
  return startCustomMember({
    deployment: "edge",
    address: addresses[1] ?? "",
    storage: new KvStorage({ open: () => useDurableObjectKv(storage) }),
    transport,
    tuning: { tickMs: 100 },
    group: 1,
    id: 2,
    members: addresses.map((address, at) => ({ id: at + 1, address })),
    machine: new KvMachine(),
  });
}

/** The transports in this worker, by address. */
const local = new Map<string, HttpTransport>();

/**
 * Passes a request to a transport in this worker, because a worker cannot listen
 * on an address.
 */
async function fetchHere(url: string, init: RequestInit): Promise<Response> {
  const transport = local.get(new URL(url).host);
  if (transport === undefined) {
    throw new TypeError(`Connection refused: ${url}`);
  }
  return await transport.fetch(new Request(url, init));
}

/** A transport that other transports in this worker can reach. */
class LocalTransport extends HttpTransport {
  #address = "";

  constructor(setup: object) {
    super({ ...setup, mounted: true, insecure: true, fetch: fetchHere });
  }

  override async start(
    ...[identity, handler]: Parameters<HttpTransport["start"]>
  ): Promise<void> {
    await super.start(identity, handler);
    this.#address = identity.address;
    local.set(identity.address, this);
  }

  override async close(): Promise<void> {
    await super.close();
    if (local.get(this.#address) === this) local.delete(this.#address);
  }
}

/** Completes a handshake, sends bytes and waits until the host disconnects. */
async function actRaw(
  { bytes, deployment, from, target }: RawPeer,
): Promise<void> {
  const id = crypto.randomUUID();
  let count = 0;
  const post = async (body: Uint8Array<ArrayBuffer>) => {
    const headers = {
      "balsa-connection": id,
      "balsa-request": `${count++}`,
    };
    const init = { method: "POST", headers, body };
    const { status } = await fetchHere(`http://${target}${DEFAULT_PATH}`, init);
    return status === 200;
  };
  const hello = helloToArray({
    versions: PROTOCOL_VERSIONS,
    deployment,
    address: from,
    clientAddress: null,
    target,
    purpose: "messages",
    storageId: null,
  });
  if (!await post(encodeControlFrame(FRAME_KIND.hello, hello).slice())) return;
  let isOpen = await post(bytes.slice());
  while (isOpen) isOpen = await post(new Uint8Array());
}

/** Runs each case of the transport contract, and returns the results. */
async function runSuite(): Promise<(readonly [string, string])[]> {
  let count = 0;
  const cases = transportCases({
    create: (setup) => new LocalTransport(setup),
    freeAddress: () => Promise.resolve(`host-${++count}:1`),
    actRaw,
  });
  const results: (readonly [string, string])[] = [];
  for (const { name, run } of cases) {
    const result = await run().then(() => "ok", (error) => `${error.stack}`);
    results.push([name, result]);
  }
  return results;
}

/** A Durable Object with one Raft member. */
export class Member {
  readonly #transport: HttpTransport;
  readonly #group: ReturnType<typeof startCustomMember>;

  constructor(
    { storage }: { readonly storage: DurableObjectStorage },
    { ADDRESSES, SECRET }: Environment,
  ) {
    this.#transport = new HttpTransport({
      mounted: true,
      fetch,
      ...SECRET === "" ? { insecure: true } : { secret: SECRET },
    });
    this.#group = start(ADDRESSES, storage, this.#transport);
  }

  /** `/put` writes a value, and the other paths belong to the transport. */
  async fetch(request: Request): Promise<Response> {
    const { pathname } = new URL(request.url);
    if (pathname !== "/put") return await this.#transport.fetch(request);
    const group = await this.#group;
    const value = new Uint8Array(await request.arrayBuffer());
    await group.propose({ type: "put", key: "colour", value });
    const { leader, snapshotIndex } = group.status();
    return Response.json({ leader, snapshotIndex });
  }
}

/** `/suite` tests the transport. All other requests go to the same object. */
const worker = {
  async fetch(request: Request, { MEMBER }: Environment): Promise<Response> {
    const { pathname } = new URL(request.url);
    if (pathname === "/suite") return Response.json(await runSuite());
    return MEMBER.get(MEMBER.idFromName("one")).fetch(request);
  },
};

export default worker;
