import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { ProgressStatus } from "../../../../src/core/status.ts";
import {
  EMPTY_CONF,
  type MemberId,
  type SnapshotMeta,
} from "../../../../src/core/types.ts";
import { SnapshotReceiver } from "../../../../src/host/snapshots/receiver.ts";
import { noop } from "../../../../src/util/tasks.ts";
import type { SnapshotTransfer } from "../../../../src/contracts/transport.ts";
import { microtasks, watch } from "../../../support/host/world.ts";
import { memberContext } from "../../../support/host/member_context.ts";

function metaAt(index: number): SnapshotMeta {
  return { index, term: 1, conf: { ...EMPTY_CONF, voters: [1] } };
}

async function* noChunks(): AsyncGenerator<Uint8Array> {}

function transferTo(to: MemberId): SnapshotTransfer {
  const chunks = () => noChunks();
  return { group: 1, from: 1, to, term: 1, meta: metaAt(1), chunks };
}

type Peer = Pick<ProgressStatus, "id" | "state" | "matchIndex">;

describe("SnapshotReceiver", () => {
  /**
   * Receives a part of a snapshot and then changes the state of the core.
   * Returns the calls that the storage got for the partial data.
   */
  async function givenUp(
    change: (core: { term: number; commitIndex: number }) => void,
  ): Promise<string[]> {
    const events: string[] = [];
    const tell = (event: string) => () =>
      Promise.resolve(void events.push(event));
    const core = {
      term: 1,
      commitIndex: 0,
      appliedIndex: 0,
      leader: null,
      liveLeader: null,
      termAt: () => undefined,
      step: () => "accepted" as const,
    };
    const context = memberContext({
      core,
      storage: {
        snapshotWriter: (_group, _meta, options) => {
          events.push(`begin ${options?.token}`);
          return Promise.resolve({
            offset: 0,
            write: () => Promise.resolve(true),
            commit: tell("commit"),
            abort: tell("abort"),
            suspend: tell("suspend"),
          });
        },
      },
    });
    const taker = { hold: () => Promise.resolve(), resume: noop };
    const receiver = new SnapshotReceiver(context, taker);
    async function* chunks(): AsyncGenerator<Uint8Array> {
      yield new Uint8Array(10);
      await new Promise(() => {});
    }
    const coming = watch(
      receiver.receive(
        { ...transferTo(2), token: "these bytes", chunks },
        () => null,
      ),
    );
    await microtasks();
    change(core);
    receiver.tick();
    await microtasks();
    assertEquals(coming().type, "rejected");
    return events;
  }

  it("keeps partial data after a leader change, in case the old leader is re-elected (H66)", async () => {
    const events = await givenUp((core) => core.term = 9);
    assertEquals(events, ["begin these bytes", "suspend", "abort"]);
  });

  it("deletes a partial snapshot once the commit index covers it", async () => {
    const events = await givenUp((core) => core.commitIndex = 1000);
    assertEquals(events, ["begin these bytes", "abort"]);
  });
});
