/**
 * A worker with a Durable Object. The object runs a member and the cases of the
 * storage contract. `durable_object_test.ts` bundles and starts this file.
 *
 * @module
 */
import { KvMachine } from "../../../../src/machines/kv/mod.ts";
import { startCustomMember } from "../../../../src/member/start_member.ts";
import { storageCases } from "../../../../src/testing/mod.ts";
import {
  type DurableObjectStorage,
  useDurableObjectKv,
} from "../../../../storage/kv/durable_object.ts";
import { KvStorage } from "../../../../storage/kv/mod.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { checkRejects } from "../../../../src/testing/suites/storage_samples.ts";

/** The state that the platform passes to a Durable Object. */
interface ObjectState {
  readonly storage: DurableObjectStorage;
}

/** A Durable Object with one Raft member. */
export class Member {
  readonly #storage: DurableObjectStorage;

  constructor(state: ObjectState) {
    this.#storage = state.storage;
  }

  async fetch(request: Request): Promise<Response> {
    const { pathname, searchParams } = new URL(request.url);
    if (pathname === "/suite") return Response.json(await this.#runSuite());
    const key = searchParams.get("key") ?? "";
    const value = searchParams.get("value");
    return Response.json(await this.#serve(key, value));
  }

  /** Runs each case of the storage contract and returns the results. */
  async #runSuite(): Promise<(readonly [string, string])[]> {
    const open = () => useDurableObjectKv(this.#storage);
    const dispose = () =>
      void this.#storage.sql.exec("DROP TABLE balsa_rows").toArray();
    const cases = storageCases({ engine: () => ({ open, dispose }) });
    cases.push({
      name: "an object cannot open its table twice",
      async run() {
        const first = await open();
        await checkRejects(open, "locked", "a second opening");
        await first.close();
      },
    });
    const results: (readonly [string, string])[] = [];
    for (const { name, run } of cases) {
      const result = await run().then(() => "ok", (error) => `${error}`);
      results.push([name, result]);
    }
    return results;
  }

  /**
   * Starts the member, writes `value` unless it is `null`, reads the key and
   * stops the member.
   */
  async #serve(key: string, value: string | null): Promise<unknown> {
    const group = await startCustomMember({
      deployment: "edge",
      address: "edge:1",
      storage: new KvStorage({ open: () => useDurableObjectKv(this.#storage) }),
      transport: new MemoryNetwork().transport(),
      tuning: { tickMs: 10 },
      group: 1,
      id: 1,
      members: [{ id: 1, address: "edge:1" }],
      machine: new KvMachine(),
    });
    try {
      if (value !== null) {
        const bytes = new TextEncoder().encode(value);
        await group.propose({ type: "put", key, value: bytes });
      }
      const answer = await group.read({ type: "get", key });
      const found = answer.type === "get" ? answer.item?.value : undefined;
      const { lastIndex } = group.status();
      return { value: found && new TextDecoder().decode(found), lastIndex };
    } finally {
      await group.stop();
    }
  }
}

export { default } from "../../../support/e2e/one_object.ts";
