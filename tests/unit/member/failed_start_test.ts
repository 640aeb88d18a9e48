/**
 * Tests of starts that fail. They use real files and sockets, and check which
 * files remain.
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import type {
  GroupOptions,
  RaftHostOptions,
} from "../../../src/host/options.ts";
import { RaftHost } from "../../../src/host/raft_host.ts";
import { startCustomMember } from "../../../src/member/start_member.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { TcpTransport } from "../../../transports/tcp/mod.ts";
import { Journal } from "../../support/host/machines.ts";
import { codeAndOutcome } from "../../support/host/outcomes.ts";
import { freeAddress } from "../../support/ports.ts";
import { RawListener } from "../../support/raw_sockets.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

type Options = RaftHostOptions & GroupOptions<string, number, null, string[]>;

async function inFolder(
  body: (directory: string) => Promise<void>,
): Promise<void> {
  const root = temporaryDirectory();
  await body(join(root, "data"));
}

function optionsFor(directory: string, address: string): Options {
  return {
    deployment: "tests",
    address,
    storage: new WalStorage({ directory }),
    transport: new TcpTransport(),
    tuning: { tickMs: 10 },
    group: 1,
    id: 1,
    members: [{ id: 1, address }],
    machine: new Journal(),
  };
}

/**
 * Returns options that violate the types, as a JavaScript program may pass
 * them.
 */
function without(options: Options, changes: object): Options {
  return Object.assign({}, options, changes);
}

async function failure(work: Promise<unknown>): Promise<unknown> {
  return await work.then(() => undefined, (error) => error);
}

/**
 * Checks that a member can start in a directory that a failed start may have
 * used.
 */
async function startsAs(options: Options): Promise<void> {
  const group = await startCustomMember(options);
  try {
    assertEquals((await group.propose("a")).result, 1);
    assertEquals<unknown>(group.status().conf.addresses, options.members);
  } finally {
    await group.stop();
  }
}

describe("startCustomMember() with a missing or wrong option", () => {
  const { apply: _, ...unable } = {
    ...new Journal(),
    apply: () => [],
    query: () => [],
    snapshot: () => new Journal().snapshot(),
    restore: () => Promise.resolve(),
  };
  const cases: readonly (readonly [string, object, string])[] = [
    ["no machine", { machine: undefined }, '"machine" is missing'],
    ["no `apply`", { machine: unable }, "machine is missing apply"],
    [
      "no schema",
      { machine: { ...unable, apply: () => [], command: undefined } },
      "machine.command is missing",
    ],
    ["a string as group", { group: "1" }, 'group is "1" (a string), expected'],
    ["a string as id", { id: "1" }, 'id is "1" (a string), expected'],
    ["an empty deployment", { deployment: "" }, "deployment has 0"],
    ["a number as address", { address: 9001 }, "address is 9001"],
    ["no storage", { storage: undefined }, "storage is missing"],
    [
      "a partial storage",
      { storage: { open() {} } },
      "storage is missing write, ",
    ],
    ["no transport", { transport: null }, "transport is null"],
    ["an empty clock", { clock: {} }, "clock is an object"],
  ];
  for (const [what, changes, message] of cases) {
    it(`rejects ${what} before it creates any files`, () =>
      inFolder(async (directory) => {
        const options = optionsFor(directory, "127.0.0.1:1");
        const error = await failure(
          startCustomMember(without(options, changes)),
        );
        assert(error instanceof TypeError || error instanceof RangeError);
        assertStringIncludes(error.message, message);
        assert(!existsSync(directory), "files were created");
      }));
  }

  it("creates no group if `members` is missing, so the next start can use other options", () =>
    inFolder(async (directory) => {
      const options = optionsFor(directory, await freeAddress());
      const changes = { address: undefined, members: undefined };
      const error = await failure(startCustomMember(without(options, changes)));
      assert(error instanceof RangeError);
      assertStringIncludes(error.message, "`members` is missing");
      await startsAs({
        ...optionsFor(directory, await freeAddress()),
        deployment: "other",
      });
    }));
});

describe("a failed start", () => {
  it("can be retried with other options if the port was in use", () =>
    inFolder(async (directory) => {
      const listener = await RawListener.open();
      try {
        const options = optionsFor(directory, listener.address);
        const error = await failure(startCustomMember(options));
        assertEquals(codeAndOutcome(error)[0], "listenFailed");
      } finally {
        await listener.close();
      }
      const address = await freeAddress();
      await startsAs({
        ...optionsFor(directory, address),
        deployment: "other",
        id: 7,
        members: [{ id: 7, address }],
      });
    }));

  it("creates no group if clock.random() threw", () =>
    inFolder(async (directory) => {
      const address = await freeAddress();
      const { deployment, storage, transport, ...own } = optionsFor(
        directory,
        address,
      );
      const clock = systemClock();
      const host = await RaftHost.start({
        log: false,
        ...{ deployment, address, storage, transport, clock },
      });
      try {
        const { address: _, tuning: _tuning, ...group } = own;
        const works = clock.random;
        clock.random = () => {
          throw new Error("no entropy");
        };
        const wrong = host.startGroup(group);
        assert(await failure(wrong) instanceof Error);
        clock.random = works;
        const members = [{ id: 2, address }];
        const member = await host.startGroup({ ...group, id: 2, members });
        assertEquals(member.status().conf.voters, [2]);
      } finally {
        await host.stop();
      }
    }));
});
