/** A command stores what was sent, whichever releases its caller and leader run. */
import { describe, it } from "node:test";
import { assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import {
  defineMachine,
  HandlerBugError,
  type RaftError,
  Table,
} from "../../../../../mod.ts";
import { digestValue } from "../../../../../src/codec/value_hash.ts";
import { connect } from "../../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import {
  assertCode,
  Leader,
} from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";

type Input = z.ZodType<unknown, unknown>;

function release(input: Input, isBroken = () => false) {
  return defineMachine({
    state: { saved: new Table<number, unknown>() },
    tasks: { send: { input, report: "save" } },
    commands: {
      save: {
        input,
        run({ saved }, it) {
          if (isBroken()) throw new Error("The handler is broken");
          saved.set(saved.size, it);
        },
      },
      later: {
        input: z.tuple([z.enum(["save", "send"]), z.unknown()]),
        run: (_, [name, it], ctx) => void ctx.after(60_000, name as "save", it),
      },
      other: { input: z.int(), run() {} },
    },
    queries: { saved: ({ saved }) => [...saved.values()] },
  });
}

const LINK = z.object({ url: z.string() });
const PRIVATE_LINK = LINK.extend({ isPrivate: z.boolean().optional() });
const [WITHOUT, WITH] = [release(LINK), release(PRIVATE_LINK)];
const PLAIN = { url: "a" };
const PRIVATE = { url: "a", isPrivate: true };

/** Member 1 leads, and member 2 runs the second release. */
async function startMixed(first: typeof WITH, second: typeof WITH) {
  const cluster = await startTestCluster(first);
  const lead = async (id: number) => {
    const leader = await cluster.leader();
    if (leader.id !== id) await leader.transferLeadership(id);
    await cluster.member(id).commands.other(0);
    await cluster.advance(100);
  };
  await lead(1);
  await cluster.restart(2, second);
  return Object.assign(cluster, { lead });
}

async function assertRefused(call: Promise<unknown>) {
  const error = await assertRejects(() => call) as RaftError;
  assertCode(error, "invalidCommand", "isPrivate", "z.looseObject");
  assertEquals([error.outcome, error.retryable], ["notAppended", false]);
  return error.issues?.map(({ path }) => path);
}

describe("a call with a new property", () => {
  it("is refused by an old leader on every path, and can then be repeated", async () => {
    await using cluster = await startMixed(WITHOUT, WITH);
    const member = cluster.member(2);
    const call = { name: "save", input: PRIVATE } as const;
    const session = member.session("client");
    const paths = [
      () => member.commands.save(PRIVATE),
      () => member.commands.save(PRIVATE, { idempotencyKey: "key" }),
      () => member.propose(call),
      () => session.propose(call, { sequence: 1 }),
    ];
    for (const send of paths) await assertRefused(send());
    for (const send of paths.slice(0, 2)) {
      assertEquals(await assertRefused(send()), [["isPrivate"]]);
    }
    await Promise.all([
      member.commands.save(PLAIN),
      assertRefused(member.commands.save(PRIVATE)),
      member.commands.save({ ...PLAIN, isPrivate: undefined }),
    ]);
    await cluster.lead(2);
    for (const send of paths) await send();
    assertEquals(await member.queries.saved(), [
      PLAIN,
      PLAIN,
      ...paths.map(() => PRIVATE),
    ]);
    for (const id of [1, 2, 3]) {
      await cluster.lead(id);
      if (id !== 2) await assertRefused(member.commands.save(PRIVATE));
    }
  });

  it("is refused for a remote client, whichever member it calls", async () => {
    await using cluster = await startMixed(WITHOUT, WITH);
    for (const id of [1, 2, 3]) {
      const app = rpcApp(cluster.member(id), {
        expose: ["save"],
        authorize: ({ input }) => input && "ada",
      });
      const { commands } = connect<typeof WITH>("http://member", {
        fetch: async (url, init) => await app.request(url, init),
      });
      assertEquals(await assertRefused(commands.save(PRIVATE)), [[
        "isPrivate",
      ]]);
      const response = await app.request("/v1", {
        method: "POST",
        headers: { "content-type": "application/json" },
        body: JSON.stringify({ name: "save", input: PRIVATE }),
      });
      const { error } = await response.json();
      assertEquals(
        [response.status, error.code, error.outcome, error.issues[0].path],
        [400, "invalidCommand", "notAppended", ["isPrivate"]],
      );
    }
    assertEquals(await cluster.member(1).queries.saved(), []);
  });

  it("is refused if its release is deployed again after one that removed it", async () => {
    await using cluster = await startMixed(WITH, WITHOUT);
    await cluster.lead(2);
    await cluster.restart(1, WITH);
    await assertRefused(cluster.member(1).commands.save(PRIVATE));
  });
});

describe("a call during an upgrade", () => {
  it("is refused for a removed property, unless it is a retry", async () => {
    await using cluster = await startMixed(WITH, WITHOUT);
    const { commands, queries } = cluster.member(1);
    await commands.save(PRIVATE, { idempotencyKey: "key" });
    await cluster.lead(2);
    await assertRefused(commands.save(PRIVATE));
    await commands.save(PRIVATE, { idempotencyKey: "key" });
    assertEquals(await queries.saved(), [PRIVATE]);
  });

  it("may carry the stamp that earlier versions of Balsa add", () => {
    const leader = new Leader(WITH);
    const call = { name: "save", input: PRIVATE, idempotencyKey: "key" };
    const stamped = { ...call, "@0123456789abcdef": undefined };
    assertEquals(digestValue(stamped), digestValue(call));
    for (const sent of [stamped, call]) leader.execute(sent);
    leader.apply();
    assertEquals(leader.ask("saved"), [PRIVATE]);
  });

  it("is recognized when a session repeats it through another release", async () => {
    await using cluster = await startMixed(WITHOUT, WITH);
    for (const id of [1, 2]) {
      await cluster.member(id).session("client")
        .propose({ name: "save", input: PLAIN }, { sequence: 1 });
    }
    assertEquals(await cluster.member(1).queries.saved(), [PLAIN]);
  });
});

describe("a timer, task or report", () => {
  for (const name of ["save", "send"] as const) {
    const work = (member: { work(functions: never): Promise<void> }) =>
      void member.work({ send: (it: unknown) => it } as never);

    it(`with a new property waits for ${name} until a rollback is undone`, async () => {
      await using cluster = await startMixed(WITHOUT, WITH);
      for (const id of [1, 2]) work(cluster.member(id));
      const { commands, queries } = cluster.member(2);
      await cluster.lead(2);
      for (const it of [PRIVATE, PLAIN]) await commands.later([name, it]);
      await cluster.lead(1);
      await cluster.advance(65_000);
      assertEquals(await queries.saved(), [PLAIN]);
      await cluster.lead(2);
      await cluster.advance(15_000);
      assertEquals(await queries.saved(), [PLAIN, PRIVATE]);
    });

    it(`cannot schedule ${name} with a property that it would drop`, async () => {
      await using cluster = await startTestCluster(WITHOUT);
      const later = cluster.member(1).commands.later([name, PRIVATE]);
      await assertRejects(() => later, HandlerBugError, "isPrivate");
    });

    it(`runs ${name} without a property that the new release has removed`, async () => {
      await using cluster = await startMixed(WITH, WITHOUT);
      work(cluster.member(2));
      await cluster.member(1).commands.later([name, PRIVATE]);
      await cluster.lead(2);
      await cluster.advance(61_000);
      assertEquals(await cluster.member(2).queries.saved(), [PLAIN]);
    });
  }

  for (
    const [result, early, late] of [
      [PRIVATE, [], [PRIVATE]],
      [{ ...PLAIN, status: 200 }, [PLAIN], [PLAIN]],
    ] as const
  ) {
    it(`reports ${Object.keys(result)} after a rollback only if its own release drops a property too`, async () => {
      let isBroken = true;
      const [older, newer] = [LINK, PRIVATE_LINK].map((schema) =>
        release(schema, () => isBroken)
      );
      await using cluster = await startMixed(present(older), present(newer));
      const { commands, queries } = cluster.member(2);
      void cluster.member(2).work({ send: () => result });
      await cluster.lead(2);
      await commands.later(["send", PLAIN]);
      await cluster.advance(60_500);
      await cluster.lead(1);
      isBroken = false;
      await cluster.advance(15_000);
      assertEquals(await queries.saved(), [...early]);
      await cluster.lead(2);
      await cluster.advance(60_000);
      assertEquals(await queries.saved(), [...late]);
    });
  }
});
