import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { Load } from "../../../../src/core/ready.ts";
import type { Entry } from "../../../../src/core/types.ts";
import { LogMemory } from "../../../../src/host/member/log_memory.ts";
import { memberContext } from "../../../support/host/member_context.ts";

/** Loads entries. Returns the resulting calls to the core and the member. */
async function outcome(
  load: Load,
  options: { readonly appliedIndex: number; readonly fails: boolean },
): Promise<string[]> {
  const told: string[] = [];
  const context = memberContext({
    core: {
      appliedIndex: options.appliedIndex,
      entriesLoaded: (_: Load, entries: readonly Entry[]) =>
        told.push(`loaded ${entries.length}`),
      loadFailed: () => told.push("load failed"),
    },
    storage: {
      read: ({ from, through }) =>
        options.fails
          ? Promise.reject(new Error("The entries are missing"))
          : Promise.resolve(
            Array.from({ length: through - from + 1 }, (_, at) => ({
              type: "noop" as const,
              term: 1,
              index: from + at,
            })),
          ),
    },
    fail: () => told.push("the member fails"),
  });
  new LogMemory(context).dispatch({ committedEntries: [], loads: [load] });
  await context.tasks.idle();
  return told;
}

const APPLY: Load = {
  id: 1,
  purpose: "apply",
  from: 5,
  through: 9,
  maxBytes: 100,
};
const SEND: Load = { ...APPLY, purpose: 2 };

describe("a load", () => {
  it("passes the requested entries to the core", async () => {
    const options = { appliedIndex: 4, fails: false };
    assertEquals(await outcome(APPLY, options), ["loaded 5"]);
    assertEquals(await outcome(SEND, options), ["loaded 5"]);
  });

  it("is smaller while the host's running loads have used up their limit", () => {
    const sizes: number[] = [];
    const read = ({ maxBytes }: { maxBytes: number }) => {
      sizes.push(maxBytes);
      return new Promise<never>(() => {});
    };
    const context = memberContext({ storage: { read } });
    context.engine.limits.shared.loads.fix(150);
    for (const memory of [1, 2, 3, 4].map(() => new LogMemory(context))) {
      memory.dispatch({ committedEntries: [], loads: [SEND] });
    }
    // The third load still fits into the reserve.
    assertEquals(sizes, [100, 100, 100, 30]);
  });

  it("stops a member that cannot read entries it must apply (H42)", async () => {
    const options = { appliedIndex: 4, fails: true };
    assertEquals(await outcome(APPLY, options), ["the member fails"]);
    assertEquals(await outcome(SEND, options), ["load failed"]);
  });

  it("ignores a failure if a snapshot has replaced the entries", async () => {
    const options = { appliedIndex: 20, fails: true };
    assertEquals(await outcome(APPLY, options), []);
  });
});
