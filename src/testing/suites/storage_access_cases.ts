/**
 * Storage cases about opening, reading, writing and destroying.
 *
 * @module
 */
import type { GroupWrite } from "../../contracts/storage.ts";
import type { StorageCases } from "./storage_fixture.ts";
import {
  append,
  check,
  checkRejects,
  checkSame,
  command,
  commands,
  createGroup,
  emptyGroup,
  rejection,
  RICH_CONF,
} from "./storage_samples.ts";

/** Not for key-value engines, which may use guards instead of a lock. */
export const LOCK_CASES: StorageCases = {
  async "a second opening of the same data rejects with locked and does not change the data"(
    fixture,
  ) {
    const storage = await fixture.openGroup(3);
    const before = await fixture.data.fingerprint();
    await checkRejects(
      () => fixture.open(),
      "locked",
      "a second opening",
    );
    const after = await fixture.data.fingerprint();
    checkSame(after, before, "the rejected opening changed the data");
    await storage.write([append(1, [command(1, 4)])]);
    await storage.close();
    const [, opened] = await fixture.open();
    checkSame(opened.groups[0]?.lastIndex, 4, "the first storage lost a write");
  },
};

export const ACCESS_CASES: StorageCases = {
  async "an opening for another deployment rejects with identityMismatch and does not change the data"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    await storage.write([createGroup(1)]);
    await storage.close();
    const before = await fixture.data.fingerprint();
    await checkRejects(
      () => fixture.open("another"),
      "identityMismatch",
      "an opening for another deployment",
    );
    const after = await fixture.data.fingerprint();
    checkSame(after, before, "the rejected opening changed the data");
    await fixture.open();
  },

  async "data without groups can be opened for every deployment"(fixture) {
    const [unused] = await fixture.open("first");
    await unused.close();
    await fixture.open("second");
    const [storage, opened] = await fixture.reopen("third");
    checkSame(opened.groups, [], "an empty storage has groups");
    await storage.write([createGroup(1), append(1, commands(1, 1, 3))]);
    await storage.close();
    for (const deployment of ["first", "second"]) {
      await checkRejects(
        () => fixture.open(deployment),
        "identityMismatch",
        "an opening for a former deployment",
      );
    }
    const [, again] = await fixture.open("third");
    checkSame(again.groups[0]?.lastIndex, 3, "the new owner lost a write");
  },

  async "the storage id is created once and never changes"(fixture) {
    const [storage, first] = await fixture.open();
    check(
      /^[0-9a-f]{32}$/.test(first.storageId),
      "the storage id is not 32 hexadecimal digits",
    );
    await storage.close();
    const [, second] = await fixture.open();
    checkSame(second.storageId, first.storageId, "the storage id changed");
  },

  async "read returns the entries of a range in order, at least one, and otherwise at most maxBytes"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    const size = 1000;
    const log = [...commands(1, 1, 150, size), ...commands(3, 151, 300, size)];
    await storage.write([createGroup(1), append(1, log.slice(0, 100))]);
    await storage.write([createGroup(2), append(2, commands(1, 1, 50))]);
    await storage.write([append(1, log.slice(100, 180))]);
    for (const entry of log.slice(180)) {
      await storage.write([append(1, [entry])]);
    }
    const read = (from: number, through: number, maxBytes: number) =>
      storage.read({ group: 1, from, through, maxBytes });
    checkSame(
      await read(90, 210, 1 << 30),
      log.slice(89, 210),
      "wrong entries of the range",
    );
    checkSame(
      await read(7, 7, 0),
      log.slice(6, 7),
      "read must return one entry even if it exceeds maxBytes",
    );
    for (const from of [1, 99, 150, 180, 280]) {
      const some = await read(from, 300, 10 * size);
      check(
        some.length > 1,
        "read returned only one entry, although more fit in maxBytes",
      );
      check(some.length <= 10, "read returned more than maxBytes");
      const wanted = log.slice(from - 1, from - 1 + some.length);
      checkSame(some, wanted, "wrong entries of the range");
    }
    await rejection(() => read(301, 400, 1), "a read after the end of the log");
    await rejection(
      () => storage.read({ group: 9, from: 1, through: 1, maxBytes: 1 }),
      "a read of an unknown group",
    );
  },

  async "read returns entries that are not flushed yet"(fixture) {
    const storage = await fixture.openGroup(9);
    const writing = storage.write([append(1, commands(2, 5, 12))]);
    checkSame(
      await storage.read({ group: 1, from: 4, through: 12, maxBytes: 1e6 }),
      [command(1, 4), ...commands(2, 5, 12)],
      "read does not return unflushed entries",
    );
    await writing;
  },

  async "a batch with an invalid write is rejected as a whole"(fixture) {
    const [storage] = await fixture.open();
    await storage.write([createGroup(1), append(1, commands(4, 1, 5))]);
    const fine = append(1, commands(5, 6, 6));
    const misfits: [string, GroupWrite][] = [
      ["a gap before the entries", append(1, commands(5, 8, 9))],
      ["a gap between the entries", append(1, [command(5, 7), command(5, 9)])],
      ["a lower term than the log's", append(1, [command(3, 7)])],
      [
        "a lower term than the entry before",
        append(1, [command(9, 7), command(8, 8)]),
      ],
      ["an unknown group", append(2, commands(1, 1, 1))],
      ["a second creation", createGroup(1)],
      ["index 0", append(1, [command(5, 0)])],
      ["member id 0", createGroup(3, 0)],
      ["a fractional term", append(1, [command(5.5, 7)])],
    ];
    for (const [what, misfit] of misfits) {
      await rejection(
        () => storage.write([createGroup(7), fine, misfit]),
        what,
      );
      // If a part of the rejected batch had been stored, one of these writes
      // would succeed.
      const rest = [append(1, commands(5, 7, 7)), append(7, commands(1, 1, 1))];
      for (const write of rest) {
        await rejection(() => storage.write([write]), `a write after ${what}`);
      }
    }
    const state = await fixture.readBack(storage);
    const wanted = commands(4, 1, 5);
    checkSame(
      state,
      [{
        ...emptyGroup(1, 1),
        lastIndex: 5,
        termRuns: [{ term: 4, firstIndex: 1 }],
        entries: wanted,
      }],
      "a rejected batch changed the data",
    );
  },

  async "readGroup returns the same data of a group as open, without the tail"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    checkSame(
      await storage.readGroup(1),
      undefined,
      "readGroup of an unknown group",
    );
    const conf = { index: 2, conf: RICH_CONF };
    const hardState = { term: 3, vote: 2, commit: 4 };
    await storage.write([createGroup(1), append(1, commands(1, 1, 5))]);
    await storage.write([createGroup(2, 7), append(2, commands(2, 1, 1))]);
    const lazy = { sync: false };
    await storage.write([{ group: 1, hardState, entries: [] }], lazy);
    // Read the groups before this write is flushed.
    const writing = storage.write([
      { group: 1, entries: commands(3, 4, 9), conf },
      append(1, commands(4, 10, 10)),
    ]);
    const read = [await storage.readGroup(1), await storage.readGroup(2)];
    await writing;
    await storage.close();
    const [, opened] = await fixture.open();
    const wanted = opened.groups.map((stored) => ({ ...stored, tail: [] }));
    checkSame(read, wanted, "readGroup and open return different data");
  },

  async "a destroyed group never comes back, and its id can be used again"(
    fixture,
  ) {
    let [storage, opened] = await fixture.open();
    await storage.write([createGroup(1), append(1, commands(1, 1, 5))]);
    await storage.write([createGroup(2), append(2, commands(1, 1, 5))]);
    await storage.destroyGroup(1);
    await rejection(
      () => storage.write([append(1, commands(1, 6, 6))]),
      "a write to a destroyed group",
    );
    await rejection(
      () => storage.read({ group: 1, from: 1, through: 1, maxBytes: 1 }),
      "a read of a destroyed group",
    );
    checkSame(await storage.readGroup(1), undefined, "the group still exists");
    [storage, opened] = await fixture.reopen();
    checkSame(
      opened.groups.map(({ group }) => group),
      [2],
      "the destroyed group came back",
    );
    await storage.write([createGroup(1, 8), append(1, commands(2, 1, 1))]);
    [storage, opened] = await fixture.reopen();
    checkSame(opened.groups[0]?.id, 8, "wrong member id of the new group");
    checkSame(
      opened.groups[0]?.tail,
      commands(2, 1, 1),
      "wrong log of the new group",
    );
  },

  async "writes to one group do not change other groups"(fixture) {
    const [storage] = await fixture.open();
    const groups = Array.from({ length: 30 }, (_, i) => 1 + i * 1000);
    await storage.write(groups.map((group) => createGroup(group)));
    for (let index = 1; index <= 10; index++) {
      await storage.write(
        groups.map((group) => append(group, [command(group, index, 200)])),
      );
    }
    await storage.write([append(1, [command(2, 3)])]);
    for (const group of groups) {
      const through = group === 1 ? 2 : 10;
      const range = { group, from: 1, through, maxBytes: 1 << 20 };
      checkSame(
        await storage.read(range),
        commands(group, 1, through, 200),
        `wrong log of group ${group}`,
      );
    }
  },

  async "close waits for a pending write and can be called twice"(fixture) {
    const storage = await fixture.openGroup(1);
    const hardState = { term: 1, vote: 1, commit: 1 };
    await storage.write([{ group: 1, hardState, entries: [] }], {
      sync: false,
    });
    const writing = storage.write([append(1, commands(1, 2, 3))]);
    await Promise.all([storage.close(), storage.close()]);
    await writing;
    await rejection(
      () => storage.write([append(1, [command(1, 4)])]),
      "a write after close",
    );
    await storage.close();
    const [, opened] = await fixture.open();
    checkSame(opened.groups[0]?.lastIndex, 3, "close lost a write");
    checkSame(opened.groups[0]?.hardState, hardState, "close lost a write");
  },

  async "close makes a batch without sync durable"(fixture) {
    const storage = await fixture.openGroup(3);
    const hardState = { term: 1, vote: 1, commit: 3 };
    await storage.write([{ group: 1, hardState, entries: [] }], {
      sync: false,
    });
    await storage.close();
    const [, opened] = await fixture.open();
    checkSame(opened.groups[0]?.hardState, hardState, "close lost a write");
  },
};
