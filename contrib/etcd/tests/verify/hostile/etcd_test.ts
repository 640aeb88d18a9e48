/** Attacks the etcd port without credentials, and watches its memory. */
import { assert, assertEquals } from "@std/assert";
import { spawn } from "node:child_process";
import { once } from "node:events";
import process from "node:process";
import { createInterface } from "node:readline";
import { describe, it } from "node:test";
import { sleep } from "../../../../../src/util/timers.ts";
import { bundleOf } from "../../../../../tools/programs.ts";
import {
  type Attack,
  attack,
  ATTACKS,
  halfHandshakes,
} from "./etcd_attacks.ts";

const VICTIM = "contrib/etcd/tests/verify/hostile/etcd_victim.ts";
/** Each of 2,000 connections may hold 16 KiB of headers. */
const MAX_GROWTH_BYTES = 64 << 20;
/** The server may still be reading when the attackers have sent everything. */
const LAST_SAMPLES = 8;

/** Returns by how many bytes the memory of a new server grows at most. */
async function growthOf(what: Attack, ...flags: string[]): Promise<number> {
  const args = "Deno" in globalThis
    ? ["run", "-A", "--v8-flags=--expose-gc"]
    : ["--expose-gc"];
  const child = spawn(process.execPath, [...args, bundleOf(VICTIM), ...flags], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  const closed = once(child, "close");
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  const nextNumber = async () => {
    const { done, value = "" } = await lines.next();
    assertEquals(done, false, "the server has ended");
    return Number(value.split(" ").at(-1));
  };
  const sample = () => {
    child.stdin.write("\n");
    return nextNumber();
  };
  try {
    const port = await nextNumber();
    const before = await sample();
    let most = before;
    let left = Infinity;
    const sockets = attack(port, what).finally(() => left = LAST_SAMPLES);
    while (left-- > 0) {
      await sleep(100);
      most = Math.max(most, await sample());
    }
    for (const socket of await sockets) socket.destroy();
    return most - before;
  } finally {
    child.kill("SIGKILL");
    await closed;
  }
}

function assertLittle(bytes: number): void {
  assert(bytes < MAX_GROWTH_BYTES, `the server holds ${bytes >> 20} MiB more`);
}

describe("the etcd port limits the memory used by unauthenticated clients", () => {
  for (const [name, create] of Object.entries(ATTACKS)) {
    it(`that send ${name}`, async () => assertLittle(await growthOf(create())));
  }

  it("that do not finish their TLS handshakes", async () => {
    assertLittle(await growthOf(await halfHandshakes(), "--tls"));
  });
});
