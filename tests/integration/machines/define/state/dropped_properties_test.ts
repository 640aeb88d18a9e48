/** A command is refused exactly if its schema would drop a property. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import { type } from "arktype";
import * as v from "valibot";
import * as z from "zod";
import * as z3 from "zod/v3";
import { defineMachine, RaftError } from "../../../../../mod.ts";
import { seededRandom } from "../../../../../src/util/random.ts";
import { Leader } from "../../../../support/machines/define/support.ts";
import { present } from "../../../../support/present.ts";

/** Returns the path for which a command is refused, or else `undefined`. */
function checker(schema: unknown, run = (_input: unknown): unknown => 0) {
  const leader = new Leader(defineMachine({
    state: {},
    commands: { save: { input: schema as z.ZodType, run: (_, it) => run(it) } },
  }));
  return (input: unknown): string | undefined => {
    try {
      leader.call("save", input);
    } catch (error) {
      assert(error instanceof RaftError, String(error));
      assert(error.message.includes("would drop"), error.message);
      return error.issues?.[0]?.path.join(".");
    }
  };
}

class Box {
  readonly #content: unknown;

  constructor(content: unknown) {
    this.#content = content;
  }

  get content(): unknown {
    return this.#content;
  }
}

/** Names that have a meaning in the structure of some library's schemas. */
const MARKERS = [
  "catchValue",
  "fallback",
  "key",
  "keyType",
  "morphs",
  "transform",
  "tx",
  "type",
];

type Form = [schema: z.ZodType, input: unknown];

/** A schema, an input that it knows, and each object of that input. */
function generate(
  random: () => number,
  depth: number,
  transforms: boolean,
): [...Form, object[]] {
  if (depth === 0) return [z.string().trim().default("a"), " a", []];
  const [inner, value, objects] = generate(random, depth - 1, transforms);
  const schema = z.object({ kind: z.literal(1), inner });
  const input = { kind: 1, inner: value };
  const decoy = z.object({ kind: z.literal(2), added: z.boolean() });
  const forms: Form[] = [
    [schema, input],
    [schema.extend({ count: z.int().default(1) }).readonly(), input],
    [z.lazy(() => schema).nullish(), input],
    [z.array(schema), [input]],
    [z.tuple([z.int(), schema]), [0, input]],
    [z.record(z.string(), schema), { key: input }],
    [z.map(z.int(), schema), new Map([[1, input]])],
    [z.set(schema), new Set([input])],
    [z.discriminatedUnion("kind", [decoy, schema]), input],
    [schema.pick({ kind: true }).and(z.object({ inner })), input],
    [z.looseObject({ schema }), { schema: input, extra: { deep: 1 } }],
  ];
  const name = present(MARKERS[Math.floor(random() * MARKERS.length)]);
  forms.push(
    [z.object({ [name]: schema }), { [name]: input }],
    [z.record(z.number(), schema), { "02": input }],
    [z.record(z.coerce.number(), schema), { "1.0": input }],
  );
  if (transforms) {
    forms.push(
      [schema.transform(({ inner }) => ({ renamed: inner })), input],
      [schema.transform(() => crypto.randomUUID()), input],
      [schema.transform((it) => new Box(it)), input],
      [z.array(schema).transform(({ length }) => length), [input]],
      [z.record(z.string().toLowerCase(), schema), { KEY: input }],
      [z.preprocess((it: { a: unknown }) => it.a, schema), { a: input }],
    );
  } else forms.push([z.union([decoy, schema]), input]);
  const form = present(forms[Math.floor(random() * forms.length)]);
  return [...form, [...objects, input]];
}

const LINK = z.object({ url: z.string() });
const V_LINK = v.object({ url: v.string() });
const ARK_LINK = type({ url: "string", "+": "delete" });
const rename = ({ url }: { url: string }) => ({ href: url });

describe("a command's schema", () => {
  it("refuses exactly the unknown properties of generated inputs", () => {
    for (let seed = 0; seed < 400; seed++) {
      const [schema, input, objects] = generate(
        seededRandom(seed),
        1 + seed % 5,
        seed % 2 === 0,
      );
      const check = checker(schema);
      assertEquals(check(input), undefined, `seed ${seed}`);
      for (const object of objects) {
        Reflect.set(object, "added", false);
        assert(check(input)?.endsWith("added"), `seed ${seed}`);
        Reflect.set(object, "added", undefined);
        assertEquals(check(input), undefined, `seed ${seed}`);
      }
    }
  });

  for (
    const [name, schema] of Object.entries({
      "Zod 3": z3.object({ url: z3.string() }),
      "a transform of Zod 3": z3.object({ url: z3.string() }).transform(rename),
      "a codec": z.codec(LINK, z.string(), {
        decode: ({ url }) => url,
        encode: (url) => ({ url }),
      }),
      "a union whose first option matches": z.union([
        LINK,
        LINK.extend({ added: z.int() }),
      ]),
      "Valibot": V_LINK,
      "a transform of Valibot": v.pipe(V_LINK, v.transform(rename)),
      "a union of Valibot": v.union([
        v.object({ added: v.string() }),
        v.object({ url: v.pipe(v.string(), v.trim()) }),
      ]),
      "ArkType": ARK_LINK,
      "a morph of ArkType": ARK_LINK.pipe(rename),
      "a parse that picks": { parse: rename },
      "a parse that returns a primitive": {
        parse: ({ url }: { url: string }) => url,
      },
      "a parse that strips in place": {
        parse(input: Record<string, unknown>) {
          for (const key in input) if (key !== "url") delete input[key];
          return input;
        },
      },
      "a parse that edits in place": {
        parse(input: { url: string }) {
          input.url += "/";
          return rename(input);
        },
      },
      "a parse that renames in place": {
        parse(input: Record<string, unknown>) {
          input.href = (input.url as string).trim();
          for (const key in input) if (key !== "href") delete input[key];
          return input;
        },
      },
    })
  ) {
    it(`refuses only an unknown property with ${name}`, () => {
      const check = checker(schema);
      assertEquals(check({ url: "a" }), undefined);
      assertEquals(check({ url: "a", added: 1 }), "added");
    });
  }

  it("names the path of the property", () => {
    const input = { links: [{ url: "a" }, { url: "b", added: null }] };
    const schema = z.object({ links: z.array(LINK) });
    assertEquals(checker(schema)(input), "links.1.added");
    assertEquals(checker(schema.transform(String))(input), "links.1.added");
    assertEquals(checker(v.tuple([v.number()]))([1, 2]), "1");
    assertEquals(checker(z.object({}))({ added: 1 }), "added");
    const optional = LINK.partial().transform(String);
    assertEquals(checker(optional)({ added: 1 }), "added");
  });

  // The first option reads `added`, so only a check of the output refuses it.
  const zodUnion = z.union([z.object({ added: z.string() }), LINK]);
  const vUnion = v.union([v.object({ added: v.string() }), V_LINK]);
  const zod3Union = z3.union([
    z3.object({ added: z3.string() }),
    z3.object({ url: z3.string() }),
  ]);
  const link = { url: "a", added: 1 };

  it("does not take a change of the static type for a transform", () => {
    for (
      const action of [
        v.brand("a"),
        v.flavor("a"),
        v.readonly(),
        v.guard((_): _ is never => true),
      ]
    ) {
      assertEquals(checker(v.pipe(vUnion, action as never))(link), "added");
    }
  });

  it("does not take the user's names and values for a transform", () => {
    for (const name of MARKERS) {
      const defaults = { type: "a", kind: "transformation", [name]: "a" };
      for (
        const schema of [
          z.object({ link: zodUnion, [name]: z.string().trim().optional() }),
          z.object({
            link: zodUnion,
            a: z.enum(["type", name, "transformation"]).optional(),
          }),
          z3.object({ link: zod3Union, [name]: z3.string().trim().optional() }),
          v.object({
            link: vUnion,
            [name]: v.optional(v.pipe(v.string(), v.trim())),
          }),
          v.object({ link: vUnion, a: v.optional(v.any(), defaults) }),
          type({ link: { "+": "delete" }, [`${name}?`]: "string" } as never),
        ]
      ) {
        assertEquals(
          checker(schema)({ link: { added: 1, url: "a" } }),
          "link.added",
          name,
        );
      }
    }
  });

  it("refuses the properties of an empty object beside a transform", () => {
    for (
      const schema of [
        z.object({ id: z.int().transform(String), empty: z.object({}) }),
        v.object({
          id: v.pipe(v.number(), v.transform(String)),
          empty: v.object({}),
        }),
      ]
    ) {
      assertEquals(checker(schema)({ id: 1, empty: {} }), undefined);
      assertEquals(
        checker(schema)({ id: 1, empty: { added: 1 } }),
        "empty.added",
      );
    }
  });

  it("refuses what the output lacks if the second parse throws", () => {
    const clone = z.unknown().transform((it) => structuredClone(it));
    const check = checker(z.object({ link: clone }));
    assertEquals(check({ link }), undefined);
    assertEquals(check({ link, added: 1 }), "added");
    assertEquals(checker(clone.pipe(LINK))(link), "added");
    assertEquals(
      checker(clone.pipe(LINK).transform(rename))({ url: "a" }),
      "url",
    );
  });

  it("refuses numeric keys only if they collide", () => {
    for (const key of [z.number(), z.coerce.number()]) {
      const check = checker(z.record(key, z.int()));
      assertEquals(check({ "1.0": 1, "02": 2, 3: 3 }), undefined);
      assertEquals(check({ 2: 1, "02": 2 }), "02");
      assertEquals(check({ "02": 1, "2.0": 2 }), "2.0");
    }
  });

  it("refuses items that a parse only counts", () => {
    const parse = ({ list }: { list: number[] }) => list.length;
    assertEquals(checker({ parse })({ list: [1, 2] }), "list.0");
  });

  const data = { type: "note", more: { deep: [1] } };
  const isNote = (it: unknown) => (it as typeof data).type === "note";
  const moved = (schema: z.ZodType) =>
    z.object({ data: schema }).transform(({ data }) => ({ moved: data }));
  const cases: Record<string, [schema: unknown, input: unknown]> = {
    "a loose object": [z.looseObject({}), data],
    "a loose object of Valibot": [v.looseObject({}), data],
    "an object of ArkType": [type({ type: "string" }), data],
    "a morph that wraps": [type({ type: "string" }).pipe((it) => [it]), data],
    "a moved unknown value": [moved(z.unknown()), { data }],
    "a moved custom value": [moved(z.custom(isNote)), { data }],
    "a moved coercion": [moved(z.coerce.boolean()), { data: false }],
    "an unknown value in an instance": [
      z.unknown().transform((it) => new Box(it)),
      data,
    ],
    "a declared property that is discarded": [
      LINK.extend({ old: z.unknown() }).transform(rename),
      { url: "a", old: data },
    ],
    "a string that becomes undefined": [
      z.object({ url: z.string().transform(() => undefined) }),
      { url: "a" },
    ],
    "many renamed items": [
      z.array(LINK.transform(rename)),
      Array.from({ length: 3_000 }, () => ({ url: "a" })),
    ],
    "items that become equal": [z.set(z.string().trim()), new Set(["a", "a "])],
    "renamed keys": [
      z.record(z.string().pipe(z.string().trim()), z.int()),
      { " a": 1 },
    ],
    "renamed keys of Valibot": [
      v.record(v.pipe(v.string(), v.trim()), v.number()),
      { " a": 1 },
    ],
    "a fallback": [LINK.nullable().catch(null), { url: 1 }],
    "a fallback of Valibot": [v.fallback(v.nullable(V_LINK), null), { url: 1 }],
    "a clone": [z.preprocess((it) => structuredClone(it), LINK), { url: "a" }],
    "renamed keys of Zod 3": [z3.record(z3.string().trim(), z3.number()), {
      " a": 1,
    }],
    "trimmed URLs as keys": [z.record(z.url(), z.int()), {
      " https://a.example ": 1,
    }],
    "a fallback of Zod 3": [
      z3.object({ url: z3.string() }).nullable().catch(null),
      { url: 1 },
    ],
    "an overwrite": [LINK.overwrite(rename as never), { url: "a" }],
    "bytes and dates": [
      z.object({ at: z.date(), bytes: z.instanceof(Uint8Array) })
        .transform((it) => Object.values(it)),
      { at: new Date(1), bytes: new Uint8Array(2) },
    ],
  };
  for (const [name, [schema, input]] of Object.entries(cases)) {
    it(`accepts ${name}`, () => {
      assertEquals(checker(schema)(input), undefined);
    });
  }

  it("changes its input only once", () => {
    let received: unknown;
    const parse = ({ bytes }: { bytes: Uint8Array }) => bytes.reverse();
    checker({ parse }, (it) => void (received = it))({
      bytes: Uint8Array.of(1, 2),
    });
    assertEquals(received, Uint8Array.of(2, 1));
  });

  it("parses once if nothing is missing", () => {
    let count = 0;
    const counted = LINK.refine(() => ++count);
    for (const schema of [counted, counted.transform((it) => it)]) {
      checker(schema)({ url: "a" });
    }
    assertEquals(count, 2);
  });

  it("is stricter than a query's", () => {
    const handler = { input: LINK, run: (_: unknown, it: unknown) => it };
    const leader = new Leader(defineMachine({
      state: {},
      commands: { save: handler },
      queries: { echo: handler },
    }));
    const input = { url: "a", added: 1 };
    assertThrows(() => leader.call("save", input), RaftError, "added");
    assertEquals(leader.ask("echo", input), { url: "a" });
  });
});
