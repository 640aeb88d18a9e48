/** Tests that errors name the invalid value and its type. */
import { describe, it } from "node:test";
import { assertStringIncludes } from "@std/assert";
import { RaftError } from "../../../src/contracts/errors.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { Journal } from "../../support/host/machines.ts";
import { withWorld } from "../../support/host/world.ts";
import { assertMentions } from "../../support/messages.ts";

async function catchMessage(work: () => unknown): Promise<string> {
  try {
    await work();
  } catch (error) {
    if (error instanceof TypeError || error instanceof RangeError) {
      return error.message;
    }
    if (error instanceof RaftError) return `${error.message} ${error.cause}`;
    throw error;
  }
  throw new Error("The mistake was accepted");
}

describe("new WalStorage()", () => {
  it("names the type of options that are not an object", async () => {
    const create = () => Reflect.construct(WalStorage, ["data"]);
    const message = await catchMessage(create);
    assertStringIncludes(message, "the options are a string");
  });
});

describe("a machine", () => {
  const mistakes: readonly (readonly [string, object, ...string[]])[] = [
    ["apply", { apply: () => {} }, "undefined", "array"],
    ["apply", { apply: () => "one" }, 'returned "one" (a string)'],
    ["snapshot", { snapshot: () => "state" }, '"state" (a string)'],
    [
      "snapshot",
      { snapshot: () => Promise.resolve({}) },
      "promise",
      "snapshot",
    ],
    [
      "dueCommands",
      { dueCommands: () => Promise.resolve() },
      "promise",
      "dueCommands",
    ],
    [
      "dueCommands",
      { dueCommands: () => ({ commands: [7] }) },
      "propose",
      "due command",
    ],
  ];
  for (const [name, methods, ...facts] of mistakes) {
    it(`with a wrong ${name}() causes an error that names ${facts.join(", ")}`, () =>
      withWorld(1, async (world) => {
        const machine = Object.assign(new Journal(), methods);
        const group = await world.member(1, machine);
        const found = await catchMessage(async () => {
          await world.value(group.propose("a"));
          await world.value(group.snapshot());
        });
        assertMentions(found, ...facts);
      }));
  }
});

describe("a group", () => {
  const mistakes = [
    ["transferLeadership", "1", 'id is "1" (a string)'],
    ["changeMembership", { remove: 1 }, "remove is 1, expected an array"],
    ["changeMembership", { add: { id: 2 } }, "add is an object"],
    ["changeMembership", { add: [{ node: 2 }] }, '"add[0].id" is missing'],
    ["changeMembership", undefined, "expected an object"],
  ] as const;
  for (const [method, argument, fact] of mistakes) {
    it(`refuses ${method}(${JSON.stringify(argument)})`, () =>
      withWorld(1, async (world) => {
        const group = await world.member(1);
        const call = () => Reflect.apply(group[method], group, [argument]);
        assertStringIncludes(await catchMessage(call), fact);
      }));
  }

  it("accepts any timeout above 0, and ignores undefined options", () =>
    withWorld(1, async (world) => {
      const group = await world.member(1);
      for (const timeoutMs of [Infinity, 500.5, undefined]) {
        const options = { timeoutMs, unknown: undefined };
        await world.value(group.propose("a", options));
      }
      for (const timeoutMs of [0, NaN]) {
        const found = await catchMessage(() =>
          group.propose("a", { timeoutMs })
        );
        assertMentions(found, `timeoutMs is ${timeoutMs}`, "above 0");
      }
    }));

  it("refuses a timeout or a client name of the wrong type", () =>
    withWorld(1, async (world) => {
      const group = await world.member(1);
      const timeoutMs = "500" as unknown as number;
      assertStringIncludes(
        await catchMessage(() => group.propose("a", { timeoutMs })),
        'timeoutMs is "500" (a string)',
      );
      for (const missing of [null, undefined]) {
        const client = missing as unknown as string;
        assertStringIncludes(
          await catchMessage(() => group.session(client)),
          `the name of the client is ${missing}`,
        );
      }
      const unnumbered: object = { sequence: undefined };
      assertStringIncludes(
        await catchMessage(() =>
          group.session("till").propose("a", unnumbered)
        ),
        "sequence is undefined",
      );
    }));
});
