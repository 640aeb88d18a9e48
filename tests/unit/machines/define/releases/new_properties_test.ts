/** A leader must not drop an input property that a newer release has added. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertRejects } from "@std/assert";
import * as z from "zod";
import * as z3 from "zod/v3";
import { defineMachine, type RaftError, Table } from "../../../../../mod.ts";
import {
  findDroppedProperty,
  listDropped,
} from "../../../../../src/machines/define/state/dropped_properties.ts";
import { connect } from "../../../../../src/rpc/client/mod.ts";
import { rpcApp } from "../../../../../src/rpc/mod.ts";
import { startTestCluster } from "../../../../../src/testing/mod.ts";
import { seededRandom } from "../../../../../src/util/random.ts";
import { assertCode } from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";
import { isWrite } from "../../../../support/rpc/requests.ts";

type Input = z.ZodType<unknown, unknown>;

function release(input: Input, other: Input = z.int()) {
  return defineMachine({
    state: { saved: new Table<number, unknown>() },
    tasks: { send: { input, report: "save" } },
    commands: {
      save: { input, run: ({ saved }, it) => void saved.set(saved.size, it) },
      later: {
        input: z.tuple([z.enum(["save", "send"]), z.unknown()]),
        run: (_, [name, it], ctx) => void ctx.after(60_000, name as "save", it),
      },
      other: { input: other, run() {} },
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

async function assertRefused(call: Promise<unknown>, path = "isPrivate") {
  const error = await assertRejects(() => call) as RaftError;
  assertCode(error, "invalidCommand", path, "same release");
  // A remote client would take a retryable call to an old member.
  assertEquals([error.outcome, error.retryable], ["notAppended", false]);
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

  it("fails in a remote client, which does not take it to an old member", async () => {
    await using cluster = await startMixed(WITHOUT, WITH);
    const apps = [2, 1].map((id) =>
      rpcApp(cluster.member(id), { expose: ["save"], authorize: () => "ada" })
    );
    const { commands } = connect<typeof WITH>(["http://new", "http://old"], {
      fetch: async (url, init) => {
        // The old member is down until the upgraded one has seen the command.
        const isOld = url.startsWith("http://old");
        if (isOld && !hasSent) throw new TypeError("Connection refused");
        hasSent ||= isWrite(init);
        return await present(apps[Number(isOld)]).request(url, init);
      },
    });
    let hasSent = false;
    await assertRefused(commands.save(PRIVATE));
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
  it("may lose a property that the new release has removed", async () => {
    await using cluster = await startMixed(WITH, WITHOUT);
    await cluster.lead(2);
    await cluster.member(1).commands.save(PRIVATE);
    assertEquals(await cluster.member(1).queries.saved(), [PLAIN]);
  });

  it("may lose unknown properties if only other schemas or the build differ", async () => {
    const zod3 = () => z3.object({ url: z3.string() }) as never;
    for (
      const [first, second] of [
        [LINK, LINK],
        [zod3(), zod3()],
        [LINK.transform((a) => a), LINK.transform((b) => b)],
      ] as const
    ) {
      await using cluster = await startMixed(
        release(first),
        release(second, z.number()),
      );
      for (const id of [1, 2]) await cluster.member(id).commands.save(PRIVATE);
      assertEquals(await cluster.member(1).queries.saved(), [PLAIN, PLAIN]);
    }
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

    it(`runs ${name} after a rollback if both releases drop a property`, async () => {
      const renamed = LINK.extend({ secret: z.unknown().optional() })
        .extend(PRIVATE_LINK.shape)
        .transform(({ secret, ...link }) => ({ isPrivate: secret, ...link }));
      await using cluster = await startMixed(WITHOUT, release(renamed));
      work(cluster.member(1));
      const { commands, queries } = cluster.member(2);
      await cluster.lead(2);
      for (const it of [PLAIN, PRIVATE, { ...PLAIN, secret: true }]) {
        await commands.later([name, { ...it, owner: { name: "ada" } }]);
      }
      await cluster.lead(1);
      await cluster.advance(65_000);
      assertEquals(await queries.saved(), [PLAIN]);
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
});

/** A schema, an input that it knows, and each object of that input. */
function generate(
  random: () => number,
  depth: number,
): [Input, unknown, object[]] {
  if (depth === 0) return [z.string().default("a"), "a", []];
  const [inner, value, objects] = generate(random, depth - 1);
  const schema = z.object({ kind: z.literal(1), inner });
  const input = { kind: 1, inner: value };
  const decoy = z.object({ kind: z.literal(2), added: z.boolean() });
  const forms: [Input, unknown][] = [
    [schema, input],
    [z.array(schema), [input]],
    [z.tuple([z.int(), schema]), [0, input]],
    [z.record(z.string(), schema), { key: input }],
    [z.map(z.int(), schema), new Map([[1, input]])],
    [z.set(schema), new Set([input])],
    [z.union([decoy, schema]), input],
    [z.discriminatedUnion("kind", [decoy, schema]), input],
    [schema.transform(({ inner }) => ({ renamed: inner })), input],
    [schema.transform(() => crypto.randomUUID()), input],
    [z.array(schema).transform(({ length }) => length), [input]],
    [z.preprocess((it) => structuredClone(it), schema), input],
  ];
  return [...present(forms[Math.floor(random() * forms.length)]), [
    ...objects,
    input,
  ]];
}

describe("findDroppedProperty", () => {
  it("finds exactly the unknown properties of generated inputs", () => {
    for (let seed = 0; seed < 300; seed++) {
      const random = seededRandom(seed);
      const [{ parse }, input, objects] = generate(random, 1 + seed % 4);
      assertEquals(findDroppedProperty(parse, input), undefined, `${seed}`);
      for (const object of objects) {
        Reflect.set(object, "added", false);
        assert(findDroppedProperty(parse, input)?.endsWith("added"), `${seed}`);
        Reflect.deleteProperty(object, "added");
      }
    }
  });

  it("is not misled by a schema that changes its input", () => {
    const parse = (input: unknown) => {
      Reflect.deleteProperty(input as object, "isPrivate");
      return input;
    };
    assertEquals(findDroppedProperty(parse, { ...PRIVATE }), "isPrivate");
  });
});

describe("listDropped", () => {
  it("lists no property whose absence would change the output", () => {
    for (
      const hidden of [
        z.coerce.boolean().default(true),
        z.unknown().optional().transform((it) => it !== undefined),
      ]
    ) {
      const { parse } = LINK.extend({ hidden })
        .transform(({ hidden, url }) => ({ isPrivate: hidden, url }));
      assertEquals(listDropped(parse, { ...PLAIN, hidden: false }), []);
      assertEquals(listDropped(parse, { ...PLAIN, owner: 1 }), ["owner"]);
    }
  });

  it("gives up on paths that repeat a long name", () => {
    const inner = Object.fromEntries(new Array(1_000).fill(1).entries());
    const list = (name: string) =>
      listDropped(LINK.parse, { ...PLAIN, [name]: inner });
    assertEquals(list("short").length, 1_001);
    assertEquals(list("long".repeat(1_000)).length, 0);
  });
});
