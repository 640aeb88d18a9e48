/** Tests that errors name the invalid value and its type. */
import { describe, it } from "node:test";
import { assertStringIncludes } from "@std/assert";
import { startMember } from "../../src/member/mod.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import { MemoryStorage } from "../../storage/memory.ts";
import { WalStorage } from "../../storage/wal/mod.ts";
import { MemoryNetwork } from "../../transports/memory.ts";
import { freeAddress } from "../support/ports.ts";
import { Journal } from "./support/machines.ts";
import { withWorld } from "./support/world.ts";

/** Starts a member with options that the compiler would refuse. */
function start(options: Readonly<Record<string, unknown>> = {}) {
  return Reflect.apply(startMember, undefined, [{
    id: 1,
    members: ["only:1"],
    storage: new MemoryStorage(),
    transport: new MemoryNetwork().transport(),
    machine: new Journal(),
    ...options,
  }]);
}

async function messageOf(work: () => unknown): Promise<string> {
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

describe("startMember()", () => {
  it("takes its address from `members` if `address` is undefined", async () => {
    const group = await start({ address: undefined });
    await group.stop();
  });

  it("needs no address in `members` if the storage has data", async () => {
    const storage = new MemoryStorage();
    const members = ["one:1"];
    await (await start({ members, storage })).stop();
    await (await start({ members: [], storage })).stop();
  });

  it("refuses an unprotected port that other machines can reach, unless `insecure` is set", async () => {
    const address = await freeAddress();
    const listen = address.replace("127.0.0.1", "0.0.0.0");
    const startWith = (tcp: object) =>
      start({ members: [address], transport: undefined, tcp });
    assertStringIncludes(
      await messageOf(() => startWith({ listen })),
      `Cannot listen for other members at ${listen}: anyone who can reach`,
    );
    const protections = [
      { secret: "s".repeat(32) },
      { insecure: true },
      { secret: undefined, insecure: true },
    ];
    for (const protection of protections) {
      await (await startWith({ listen, ...protection })).stop();
    }
    await (await startWith({ listen: undefined })).stop();
  });

  const overTcp = (tcp: object) => ({ tcp, transport: undefined });
  const mistakes: readonly (readonly [object, string])[] = [
    [{ tcp: { listen: "127.0.0.1:1" } }, "`tcp` cannot be combined with"],
    [overTcp({ secret: undefined }), "secret is undefined"],
    [overTcp({ secret: "" }), "a secret has 0 bytes"],
    [overTcp({ insecure: "no" }), 'insecure is "no"'],
    [overTcp({ listn: "a:1" }), 'did you mean "listen"?'],
    [{ secret: "s".repeat(32) }, "it belongs to the option `tcp`"],
    [{ id: 4 }, "`members` has no address for member 4"],
    [{ id: "1" }, 'id is "1" (a string), expected a whole number'],
    [{ members: "a:1" }, 'expected a list of "host:port"'],
    [{ tickMS: 10 }, 'did you mean "tuning.tickMs"?'],
    [{ snapshotEntries: 10 }, 'did you mean "snapshots.entries"?'],
    [{ tuning: { timeoutMs: 1 } }, 'did you mean "limits.timeoutMs"?'],
    [{ maxClients: 1 }, 'did you mean "sessions.maxClients"?'],
    [{ sessions: { maxResults: 1 } }, "sessions.maxResults is 1, expected"],
    [{ colour: 1 }, 'there is no option "colour", expected one of '],
    [{ tuning: { electionTicks: "10" } }, 'electionTicks is "10" (a string)'],
    [{ limits: { timeoutMs: 10n } }, "limits.timeoutMs is 10 (a bigint)"],
    [{ machine: Journal }, "Create one: use `new` with a class"],
    [{ storage: undefined }, "`directory` is missing"],
  ];
  for (const [options, message] of mistakes) {
    it(`says: ${message}`, async () => {
      const found = await messageOf(() => start({ ...options }));
      assertStringIncludes(found, message);
    });
  }
});

describe("new WalStorage()", () => {
  it("names the type of options that are not an object", async () => {
    const create = () => Reflect.construct(WalStorage, ["data"]);
    const message = await messageOf(create);
    assertStringIncludes(message, 'the options are "data" (a string)');
  });
});

describe("a machine", () => {
  const mistakes: readonly (readonly [string, object, string])[] = [
    ["apply", { apply: () => {} }, "returned undefined, expected an array"],
    ["apply", { apply: () => "one" }, 'returned "one" (a string)'],
    ["snapshot", { snapshot: () => "state" }, '"state" (a string)'],
    [
      "snapshot",
      { snapshot: () => Promise.resolve({}) },
      "returned a promise as its snapshot",
    ],
    [
      "dueCommands",
      { dueCommands: () => Promise.resolve() },
      "returned a promise from dueCommands",
    ],
    [
      "dueCommands",
      { dueCommands: () => ({ commands: [7] }) },
      "Cannot propose a due command: ",
    ],
  ];
  for (const [name, methods, message] of mistakes) {
    it(`with a wrong ${name}() causes the error: ${message}`, () =>
      withWorld(1, async (world) => {
        const machine = Object.assign(new Journal(), methods);
        const group = await world.member(1, machine);
        const found = await messageOf(async () => {
          await world.value(group.propose("a"));
          await world.value(group.snapshot());
        });
        assertStringIncludes(found, message);
      }));
  }
});

describe("a group", () => {
  it("refuses a timeout or a client name of the wrong type", () =>
    withWorld(1, async (world) => {
      const group = await world.member(1);
      const timeoutMs = "500" as unknown as number;
      assertStringIncludes(
        await messageOf(() => group.propose("a", { timeoutMs })),
        'timeoutMs is "500" (a string)',
      );
      for (const missing of [null, undefined]) {
        const client = missing as unknown as string;
        assertStringIncludes(
          await messageOf(() => group.session(client)),
          `the name of the client is ${missing}`,
        );
      }
      const unnumbered: object = { sequence: undefined };
      assertStringIncludes(
        await messageOf(() => group.session("till").propose("a", unnumbered)),
        "sequence is undefined",
      );
    }));
});
