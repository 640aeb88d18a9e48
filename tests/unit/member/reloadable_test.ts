import { join } from "node:path";
import process from "node:process";
import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertRejects,
  assertStrictEquals,
  assertThrows,
} from "@std/assert";
import { defineMachine, RaftError } from "../../../mod.ts";
import { reloadable, startMember } from "../../../src/member/mod.ts";
import { rpcApp } from "../../../src/rpc/mod.ts";
import { freeAddress } from "../../support/ports.ts";
import { drawFrom } from "../../support/random.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

async function microtasks(count: number) {
  while (count-- > 0) await null;
}

function startCounter(address: string, directory: string, step = 1) {
  const newCounter = defineMachine({
    state: { total: 0 },
    commands: { add: { run: (state) => state.total += step } },
  });
  const members = [address];
  return startMember({ address, members, directory, machine: newCounter() });
}

describe("reloadable", () => {
  it("runs one member at a time, and resolves only with the newest", async () => {
    for (let seed = 1; seed <= 300; seed++) {
      const draw = drawFrom(seed);
      const running = new Set<number>();
      const faults: string[] = [];
      const getters: (() => Promise<{ version: number }>)[] = [];
      const calls: Promise<unknown>[] = [];
      let mayFail = true;
      const start = async (version: number) => {
        if (running.size > 0) faults.push(`${version} overlaps`);
        running.add(version);
        await microtasks(draw(20));
        if (mayFail && draw(4) === 0) {
          running.delete(version);
          throw new Error("The start has failed");
        }
        const stop = async () => {
          await microtasks(draw(20));
          if (!running.delete(version)) faults.push(`${version} stops twice`);
          if (draw(4) === 0) throw new Error("The stop has failed");
        };
        return { version, [Symbol.asyncDispose]: stop };
      };
      for (let step = 0; step < 30; step++) {
        const version = getters.length;
        if (version === 0 || draw(3) === 0) {
          getters.push(reloadable(`seed ${seed}`, () => start(version)));
        } else {
          const check = (member: { version: number }) => {
            if (member.version < version - 1) faults.push("an old member");
          };
          calls.push(getters[draw(version)]?.().then(check, () => {}) as never);
        }
        await microtasks(draw(15));
      }
      await Promise.all(calls);
      mayFail = false;
      const newest = getters.length - 1;
      for (const get of getters) assertEquals((await get()).version, newest);
      assertEquals([faults, [...running]], [[], [newest]], `seed ${seed}`);
    }
  });

  it("starts nothing until the member is needed", async () => {
    let starts = 0;
    const start = () => (starts++, Promise.resolve(new AsyncDisposableStack()));
    reloadable("lazy", start);
    const get = reloadable("lazy", start);
    await microtasks(20);
    assertEquals(starts, 0);
    assertStrictEquals(await get(), await get());
    assertEquals(starts, 1);
  });

  it("keeps the first member in production", async () => {
    const start = () => Promise.resolve(new AsyncDisposableStack());
    const first = await reloadable("production", start)();
    const { NODE_ENV } = process.env;
    process.env.NODE_ENV = "production";
    const get = reloadable("production", start);
    if (NODE_ENV === undefined) delete process.env.NODE_ENV;
    else process.env.NODE_ENV = NODE_ENV;
    assertStrictEquals(await get(), first);
    assert(!first.disposed);
  });

  it("keeps the data, and still refuses another member in the directory", async () => {
    const [address, other] = [await freeAddress(), await freeAddress()];
    const directory = join(temporaryDirectory(), "data");
    const get = reloadable("counter", () => startCounter(address, directory));
    assertEquals(await (await get()).commands.add(), 1);
    reloadable("counter", () => startCounter(address, directory, 10));
    await using member = await get();
    // The first request after a reload is served, although the member is starting.
    const rpc = rpcApp(member, { expose: ["add"], authorize: () => "ada" });
    const response = await rpc.request("/v1", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: '{"name": "add"}',
    });
    assertEquals(await response.json(), { value: 11 });

    for (const start of [reloadable("other", startOther), startOther]) {
      const error = await assertRejects(start, RaftError, "own directory");
      assertEquals(error.code, "locked");
    }
    assertEquals(await member.commands.add(), 21);

    function startOther() {
      return startCounter(other, directory);
    }
  });

  it("refuses a promise or a missing name", () => {
    const start = () => Promise.resolve(new AsyncDisposableStack());
    for (const args of [[start], ["name", start()]]) {
      const call = () => Reflect.apply(reloadable, undefined, args);
      assertThrows(call, TypeError, "a name and a function");
    }
  });
});
