import { describe, it } from "node:test";
import { RaftError } from "../../../src/contracts/errors.ts";
import { startMember } from "../../../src/member/mod.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";
import { Journal } from "../../support/host/machines.ts";
import { assertMentions } from "../../support/messages.ts";
import { freeAddress } from "../../support/ports.ts";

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

  it("refuses an unprotected port that other hosts can reach, unless `insecure` is set", async () => {
    const address = await freeAddress();
    const listen = address.replace("127.0.0.1", "0.0.0.0");
    const startWith = (tcp: object, others = {}) =>
      start({ members: [address], transport: undefined, tcp, ...others });
    assertMentions(
      await messageOf(() => startWith({ listen })),
      listen,
      "insecure",
    );
    const protections = [
      [{ listen }, { secret: "s".repeat(32) }],
      [{ listen, insecure: true }, {}],
      [{ listen, insecure: true }, { secret: undefined }],
    ] as const;
    for (const [tcp, others] of protections) {
      await (await startWith(tcp, others)).stop();
    }
    await (await startWith({ listen: undefined })).stop();
  });

  const overTcp = (tcp: object) => ({ tcp, transport: undefined });
  const mistakes: readonly (readonly [object, ...string[]])[] = [
    [{ tcp: { listen: "127.0.0.1:1" } }, "`tcp`", "`transport`"],
    [{ secret: undefined, transport: undefined }, "secret is undefined"],
    [{ secret: "", transport: undefined }, "secret", "is empty"],
    [overTcp({ insecure: "no" }), 'insecure is "no"'],
    [overTcp({ listn: "a:1" }), '"listen"?'],
    [overTcp({ secret: "s".repeat(32) }), '"tcp.secret"', '"secret"?'],
    [{ secret: "s".repeat(32) }, "`secret`", "`transport`"],
    [{ listen: "a:1" }, "listen", "`tcp`"],
    [{ id: 4 }, "`members`", "member 4"],
    [{ id: "1" }, 'id is "1"', "string", "number"],
    [{ members: "a:1" }, "list", "host:port"],
    [{ tickMS: 10 }, '"tuning.tickMs"?'],
    [{ snapshotEntries: 10 }, '"snapshots.entries"?'],
    [{ tuning: { timeoutMs: 1 } }, '"limits.timeoutMs"?'],
    [{ maxClients: 1 }, '"sessions.maxClients"?'],
    [{ sessions: { maxResults: 1 } }, "sessions.maxResults is 1, expected"],
    [{ colour: 1 }, '"colour"', "one of"],
    [{ tuning: { electionTicks: "10" } }, 'electionTicks is "10" (a string)'],
    [{ limits: { timeoutMs: 10n } }, "limits.timeoutMs is 10 (a bigint)"],
    [{ machine: Journal }, "class", "`new`"],
    [{ storage: undefined }, "`directory` is missing"],
    [{ members: undefined }, "`members` is missing"],
    [{ members: undefined, join: true }, "`address` is missing"],
    [{ machine: undefined, state: 1 }, '"state"', "machine"],
    [{ machine: undefined }, '"machine" is missing', "witness"],
    [{ members: "a:1,b:1" }, "expected a list of", "{ dns, expect }"],
    [{ id: undefined, members: { dns: "a:1" } }, "members.expect is missing"],
    [{ id: undefined }, "`address` is missing"],
    [{ tcp: "s".repeat(32), transport: undefined }, "tcp is not an object"],
    [overTcp({ listen: ":9001" }), 'listen is ":9001"', "host:port"],
    [{ memberNames: ["a"] }, "memberNames", "`tcp`"],
    [overTcp({ tls: { memberNames: ["a"] } }), "`memberNames`", "next to"],
    [overTcp({ tls: () => ({ crl: "" }) }), "`crl`", "ignored"],
    [{ secret: `${"s".repeat(31)}\n`, transport: undefined }, "31 bytes"],
    [overTcp({ tls: {} }), "`cert` is missing"],
    [overTcp({ tls: { cert: "cert.pem" } }), "`cert`", "content of a PEM file"],
    [{ directory: "data" }, "`directory`", "`storage`"],
  ];
  for (const [options, ...facts] of mistakes) {
    it(`refuses a mistake and names ${facts.join(", ")}`, async () => {
      const found = await messageOf(() => start({ ...options }));
      assertMentions(found, ...facts);
    });
  }
});
