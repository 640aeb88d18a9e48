/** Tests requests between hosts. */
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import { decodeFrame, encodeFrame } from "../../../../src/codec/wire.ts";
import {
  isRaftError,
  type RaftErrorCode,
} from "../../../../src/contracts/errors.ts";
import {
  addressOf,
  watch,
  withWorld,
  type World,
} from "../../../support/host/world.ts";

function ask(world: World, name: string, data?: unknown): Promise<unknown> {
  return world.place(1).host.request(addressOf(2), name, data);
}

function assertFailure(error: unknown, code: RaftErrorCode, text: string) {
  assert(isRaftError(error, code), String(error));
  assertStringIncludes(error.message, text);
}

describe("A request between hosts", () => {
  it("needs no group, and passes the sender's address to the responder", () =>
    withWorld(2, async (world) => {
      world.place(2).host.respond("echo", (data, from) => ({ data, from }));
      assertEquals(await world.value(ask(world, "echo", [1, "a"])), {
        data: [1, "a"],
        from: addressOf(1),
      });
      assertEquals(world.network.sent.length, 2);
      for (const { envelopes } of world.network.sent) {
        assertEquals(decodeFrame(encodeFrame(envelopes)), envelopes);
      }
    }));

  it("can go to the sender's own host", () =>
    withWorld(1, async (world) => {
      const { address, host } = world.place(1);
      host.respond("name", () => "one");
      assertEquals(await world.value(host.request(address, "name")), "one");
    }));

  it("fails if the responder is missing, throws or returns too much", () =>
    withWorld(2, async (world) => {
      const { host } = world.place(2);
      host.respond("removed", () => 1)();
      host.respond("throws", () => Promise.reject(new Error("out of order")));
      host.respond("large", () => "x".repeat(1 << 20));
      const texts = {
        removed: "no responder",
        throws: "out of order",
        large: "over the limit",
      };
      for (const [name, text] of Object.entries(texts)) {
        assertFailure(
          await world.error(ask(world, name)),
          "responderFailed",
          text,
        );
      }
    }));

  it("times out with the reason why the connection was lost", () =>
    withWorld(2, async (world) => {
      world.network.breakLink(addressOf(1), addressOf(2));
      const error = await world.error(ask(world, "echo"));
      assertFailure(error, "timeout", "does not respond: timed out");
    }));

  it("names this host's address if only the way there is known to work", () =>
    withWorld(2, async (world) => {
      const [own, other] = [addressOf(1), addressOf(2)];
      const { host } = world.place(2);
      host.respond("echo", () => 1);
      host.respond("never", () => new Promise(() => {}));
      world.network.peerState(own, other, {
        type: "connected",
        clientAddress: null,
        storageId: null,
      });
      const unheard = await world.error(ask(world, "never"));
      assertFailure(unheard, "timeout", `can reach this host at "${own}"`);
      await world.value(ask(world, "echo"));
      const slow = await world.error(ask(world, "never"));
      assertFailure(slow, "timeout", "does not respond");
    }));

  it("ends when its signal aborts or its host stops", () =>
    withWorld(2, async (world) => {
      const { host } = world.place(1);
      world.place(2).host.respond("never", () => new Promise(() => {}));
      const controller = new AbortController();
      const { signal } = controller;
      const aborted = watch(host.request(addressOf(2), "never", 0, { signal }));
      const stopped = watch(ask(world, "never"));
      controller.abort("enough");
      assertEquals(await world.error(aborted), "enough");
      await world.value(host.stop());
      assertFailure(await world.error(stopped), "stopped", "the host stopped");
    }));

  it("ignores a response from another host", () =>
    withWorld(3, async (world) => {
      world.place(2).host.respond("name", () => "two");
      world.network.drop = ({ envelopes, from, to }) => {
        if (from !== addressOf(2)) return false;
        world.network.inject(addressOf(3), to, envelopes);
        return true;
      };
      assertFailure(await world.error(ask(world, "name")), "timeout", "");
    }));

  it("has at most one responder", () =>
    withWorld(1, (world) => {
      const respond = () => world.place(1).host.respond("name", () => 1);
      respond();
      assertThrows(respond, RangeError, "already has a responder");
      return Promise.resolve();
    }));
});
