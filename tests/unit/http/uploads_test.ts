/** How `BodyReader` divides its memory among unfinished bodies. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import { BodyReader } from "../../../src/http/body_reader.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { drawFrom } from "../../support/random.ts";
import { sleep } from "../../support/waiting.ts";

const CHUNK = new Uint8Array(16 << 10);
const TOTAL_CHUNKS = 32;

function createUploads() {
  const reader = new BodyReader(
    systemClock(),
    (work) => Promise.resolve(work()),
    TOTAL_CHUNKS * CHUNK.length,
  );
  const held = { count: 0, most: 0 };
  /** Resolves with "ok", or with the code of the error. */
  async function upload(count: number, pauseMs: number): Promise<string> {
    let sent = 0;
    let taken = 0;
    const body = new ReadableStream(
      {
        async pull(stream) {
          if (sent++ === count) return stream.close();
          await sleep(pauseMs);
          stream.enqueue(CHUNK);
        },
      },
      { highWaterMark: 0 },
    );
    const bytes = count * CHUNK.length;
    const headers = { "content-length": `${bytes}` };
    const init = { method: "POST", headers, body, duplex: "half" };
    const outcome = await reader.read(new Request("http://a", init), bytes, (
      _,
      { isLast },
    ) => {
      if (isLast) return;
      taken++;
      held.most = Math.max(held.most, ++held.count);
    }).then(() => "ok", ({ code }) => code);
    held.count -= taken;
    return outcome;
  }
  return { held, reader, upload };
}

describe("Unfinished bodies", () => {
  it("keep finishing under a steady overload, in bounded memory", () =>
    withVirtualTime(async () => {
      for (let seed = 1; seed <= 5; seed++) {
        const draw = drawFrom(seed);
        const { held, upload } = createUploads();
        const uploads = [];
        for (let i = 0; i < 100; i++) {
          uploads.push(upload(8, 200 + draw(20)));
          await sleep(50 + draw(20));
        }
        const outcomes = await Promise.all(uploads);
        assertEquals(new Set(outcomes), new Set(["ok", "overloaded"]));
        // The last ones finish in any case, because no others follow them.
        const early = outcomes.slice(0, 60).filter((it) => it === "ok");
        assert(early.length >= 4, `seed ${seed}: ${early.length} finished`);
        assert(held.most <= TOTAL_CHUNKS + 1, `seed ${seed}: ${held.most}`);
      }
    }));

  it("with priority cannot lock out a new one", () =>
    withVirtualTime(async () => {
      const { upload } = createUploads();
      const slow = Array.from({ length: 4 }, () => upload(8, 900));
      await sleep(6_400);
      assertEquals(await upload(8, 1), "ok");
      assertEquals(await Promise.all(slow), ["ok", "ok", "overloaded", "ok"]);
    }));

  it("have room for a body above the initial limit, if asked", () =>
    withVirtualTime(async () => {
      const { reader, upload } = createUploads();
      assertEquals(await upload(40, 1), "overloaded");
      reader.makeRoomFor(40 * CHUNK.length);
      assertEquals(await upload(40, 1), "ok");
    }));
});
