import { describe, it } from "node:test";
import { assertStringIncludes } from "@std/assert";
import { startMember } from "../../src/member/mod.ts";
import { RaftError } from "../../src/contracts/errors.ts";
import { MemoryStorage } from "../../storage/memory.ts";
import { MemoryNetwork } from "../../transports/memory.ts";
import { freeAddress } from "../support/ports.ts";
import { Journal } from "../host/support/machines.ts";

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
