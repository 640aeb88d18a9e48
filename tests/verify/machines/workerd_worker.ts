/**
 * A worker with a Durable Object that runs the queue. `workerd_test.ts` bundles
 * and starts this file.
 *
 * @module
 */
import { startCustomMember } from "../../../src/member/start_member.ts";
import {
  type DurableObjectStorage,
  useDurableObjectKv,
} from "../../../storage/kv/durable_object.ts";
import { KvStorage } from "../../../storage/kv/mod.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { newQueue } from "../../support/e2e/machines/queue.ts";
import { useQueue } from "../../support/e2e/machines/queue_story.ts";
import { exceedLimit } from "./exceed_limit.ts";

/** A Durable Object with one Raft member. */
export class Member {
  readonly #storage: DurableObjectStorage;

  constructor(state: { readonly storage: DurableObjectStorage }) {
    this.#storage = state.storage;
  }

  async fetch({ url }: Request): Promise<Response> {
    if (url.endsWith("/limit")) return Response.json(await exceedLimit());
    const member = await startCustomMember({
      id: 1,
      members: ["edge:1"],
      storage: new KvStorage({ open: () => useDurableObjectKv(this.#storage) }),
      transport: new MemoryNetwork().transport(),
      machine: newQueue(),
      limits: { timeoutMs: 60_000 },
    });
    try {
      const outcome = await useQueue(member);
      await member.snapshot();
      return Response.json(outcome);
    } finally {
      await member.stop();
    }
  }
}

export { default } from "../../support/e2e/one_object.ts";
