/**
 * Storage cases about writes and their durability.
 *
 * @module
 */
import type { GroupWrite } from "../../contracts/storage.ts";
import type { Entry } from "../../core/types.ts";
import { isRaftError } from "../../contracts/errors.ts";
import { isSame } from "../../util/is_same.ts";
import type { StorageCases } from "./storage_fixture.ts";
import {
  append,
  check,
  checkRejects,
  checkSame,
  command,
  commands,
  contents,
  createGroup,
  emptyGroup,
  metaAt,
  rejection,
  RICH_CONF,
} from "./storage_samples.ts";

export const DURABILITY_CASES: StorageCases = {
  async "a batch whose write resolved survives every crash"(fixture) {
    let [storage, opened] = await fixture.open();
    checkSame(opened.groups, [], "an empty storage has groups");
    await storage.write([createGroup(1)]);
    for (let round = 1; round <= 5; round++) {
      const hardState = { term: round, vote: 2, commit: round - 1 };
      const entries = [command(round, round)];
      await storage.write([{ group: 1, hardState, entries }]);
      [storage, opened] = await fixture.reopen();
      const [stored] = opened.groups;
      checkSame(stored?.lastIndex, round, "an acknowledged entry is missing");
      checkSame(stored?.hardState, hardState, "wrong hard state");
    }
  },

  async "after a crash, an unresolved batch is complete, missing, or cut off after a group write, and never present without the batches before it"(
    fixture,
  ) {
    let [storage, opened] = await fixture.open();
    const states = [await contents(storage, opened)];
    const batches = mixedBatches();
    // Write all batches without a crash first, to learn the expected content
    // after each group write.
    for (const write of batches.flat()) {
      await storage.write([write]);
      await storage.close();
      [storage, opened] = await fixture.open();
      states.push(await contents(storage, opened));
    }
    let resolved = 0;
    for (const [at, batch] of batches.entries()) {
      for (const { group } of opened.groups) await storage.destroyGroup(group);
      for (const earlier of batches.slice(0, at)) await storage.write(earlier);
      ignore(storage.write(batch));
      [storage, opened] = await fixture.reopen();
      const left = await contents(storage, opened);
      check(
        states.slice(resolved, resolved + batch.length + 1)
          .some((state) => isSame(state, left)),
        "the remaining data is not a prefix of the group writes",
      );
      resolved += batch.length;
    }
  },

  async "the entries of a write replace all stored entries from their first index on"(
    fixture,
  ) {
    const storage = await fixture.openGroup(9);
    await storage.write([append(1, commands(2, 4, 5))]);
    const range = { group: 1, from: 1, through: 5, maxBytes: 1 << 20 };
    const wanted = [...commands(1, 1, 3), ...commands(2, 4, 5)];
    checkSame(
      await storage.read(range),
      wanted,
      "wrong entries after a replacement",
    );
    const [, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.lastIndex, 5, "wrong last index after a replacement");
    checkSame(
      stored?.termRuns,
      [{ term: 1, firstIndex: 1 }, { term: 2, firstIndex: 4 }],
      "wrong terms after a replacement",
    );
    checkSame(stored?.tail, wanted, "wrong tail after a replacement");
  },

  async "hard state and entries become durable together"(fixture) {
    let [storage, opened] = await fixture.open();
    await storage.write([createGroup(1)]);
    for (let round = 0; round < 5; round++) {
      const index = (opened.groups[0]?.lastIndex ?? 0) + 1;
      const hardState = { term: index, vote: 1, commit: 0 };
      const entries = [command(index, index)];
      ignore(storage.write([{ group: 1, hardState, entries }]));
      // Crash at another moment of the write in each round.
      for (let step = 0; step < round; step++) await Promise.resolve();
      [storage, opened] = await fixture.reopen();
      const [stored] = opened.groups;
      checkSame(
        stored?.hardState.term,
        stored?.lastIndex,
        "the hard state and the entries come from different batches",
      );
    }
  },

  async "overlapping writes are rejected or stored in the order of the calls"(
    fixture,
  ) {
    const storage = await fixture.openGroup(1);
    const terms = [2, 3, 4];
    const outcomes = await Promise.allSettled(
      terms.map((term) => storage.write([append(1, [command(term, 2)])])),
    );
    check(outcomes[0]?.status === "fulfilled", "the first write was rejected");
    const last = terms.findLast((_, at) =>
      outcomes[at]?.status === "fulfilled"
    );
    const [, opened] = await fixture.reopen();
    checkSame(
      opened.groups[0]?.tail.map(({ term }) => term),
      [1, last],
      "the log does not end with the last resolved write",
    );
  },

  async "a batch without sync resolves and becomes durable with the next synced batch"(
    fixture,
  ) {
    const storage = await fixture.openGroup(3);
    const hardState = { term: 1, vote: null, commit: 3 };
    await storage.write([{ group: 1, hardState, entries: [] }], {
      sync: false,
    });
    await storage.write([append(1, [command(1, 4)])]);
    const [, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.lastIndex, 4, "the synced batch is missing");
    checkSame(
      stored?.hardState,
      hardState,
      "the earlier batch without sync is missing",
    );
  },

  async "a replaced suffix never comes back, even after crashes"(fixture) {
    let [storage, opened] = await fixture.open();
    await storage.write([createGroup(1), append(1, commands(1, 1, 40, 100))]);
    const log = commands(1, 1, 40, 100);
    let index = 40;
    for (let term = 2; index > 7; term++) {
      index -= 7;
      log.splice(index - 1, Infinity, command(term, index));
      await storage.write([append(1, [command(term, index)])]);
      [storage, opened] = await fixture.reopen();
      checkSame(
        opened.groups[0]?.lastIndex,
        index,
        "a replaced suffix came back",
      );
    }
    checkSame(opened.groups[0]?.tail, log, "wrong log");
  },

  async "open returns all resolved batches with the same terms, types and payload bytes"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    const entries: Entry[] = [
      { type: "noop", term: 1, index: 1, historyId: "0123456789abcdef" },
      command(1, 2, 0),
      command(1, 3, 1),
      {
        type: "confChange",
        term: 2,
        index: 4,
        change: {
          transition: "explicit",
          steps: [
            { type: "addWitness", id: 9, address: "h:1" },
            { type: "remove", id: 2 },
          ],
        },
      },
      command(2 ** 40, 5, 300_000),
      ...commands(2 ** 40, 6, 400),
    ];
    const hardState = { term: 2 ** 52, vote: 2 ** 51, commit: 5 };
    const clusterId = 2 ** 32 - 1;
    const conf = { index: 4, conf: { ...RICH_CONF, clusterId } };
    await storage.write([createGroup(3, 2 ** 45)]);
    await storage.write([{ group: 3, hardState, entries, conf }]);
    await storage.write([createGroup(2 ** 50)]);
    const state = await fixture.readBack(storage);
    const wanted = [
      { ...emptyGroup(3, 2 ** 45), lastIndex: 400, hardState, conf, entries },
      emptyGroup(2 ** 50, 1),
    ];
    checkSame(
      state,
      [{
        ...wanted[0],
        termRuns: [
          { term: 1, firstIndex: 1 },
          { term: 2, firstIndex: 4 },
          { term: 2 ** 40, firstIndex: 5 },
        ],
      }, wanted[1]],
      "open did not return the data that was written",
    );
    const [again, opened] = await fixture.open();
    checkSame(
      await contents(again, opened),
      state,
      "the second call of open returned different data",
    );
  },

  async "a group can start from a snapshot (thesis §5.3)"(fixture) {
    const [storage] = await fixture.open();
    const conf = { ...RICH_CONF, clusterId: 1 };
    const snapshot = { ...metaAt(100, 7), conf };
    await storage.write([{
      group: 1,
      create: { id: 4, snapshot },
      entries: [command(8, 101)],
    }]);
    const [, opened] = await fixture.reopen();
    const [stored] = opened.groups;
    checkSame(stored?.snapshot, snapshot, "wrong snapshot");
    checkSame(stored?.firstIndex, 101, "wrong first index");
    checkSame(stored?.prevTerm, 7, "wrong term before the log");
    checkSame(stored?.tail, [command(8, 101)], "wrong log");
  },

  async "the storage copies or writes its arguments before write returns"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    const entry = command(1, 1);
    const entries: Entry[] = [entry];
    const batch: GroupWrite[] = [createGroup(1), append(1, entries)];
    const writing = storage.write(batch);
    if (entry.type === "command") entry.data.fill(0xee);
    entries.length = 0;
    batch.length = 0;
    await writing;
    const [again] = await fixture.reopen();
    checkSame(
      await again.read({ group: 1, from: 1, through: 1, maxBytes: 1 }),
      [command(1, 1)],
      "the storage did not copy the caller's bytes",
    );
  },

  async "the caller may change the entries that the storage returns"(fixture) {
    const storage = await fixture.openGroup(3);
    const range = { group: 1, from: 1, through: 3, maxBytes: 1 << 20 };
    overwrite(await storage.read(range));
    checkSame(
      await storage.read(range),
      commands(1, 1, 3),
      "read returned shared bytes",
    );
    const [again, opened] = await fixture.reopen();
    overwrite(opened.groups[0]?.tail ?? []);
    checkSame(
      await again.read(range),
      commands(1, 1, 3),
      "open returned shared bytes",
    );
  },

  async "after a failed flush, every later call rejects with storageFailed"(
    fixture,
  ) {
    const storage = await fixture.openGroup(3);
    fixture.data.failNextFlush();
    const failed = "storageFailed";
    const late = (index: number) =>
      storage.write([append(1, [command(1, index)])]);
    await checkRejects(() => late(4), failed, "a write without a flush");
    await checkRejects(() => late(4), failed, "a later write");
    await checkRejects(
      () => storage.read({ group: 1, from: 1, through: 1, maxBytes: 1 }),
      failed,
      "a later read",
    );
    await checkRejects(
      () => storage.destroyGroup(1),
      failed,
      "a later call",
    );
    await storage.close();
    const [, opened] = await fixture.open();
    const last = opened.groups[0]?.lastIndex ?? 0;
    check(
      last >= 3,
      "entries that were durable before the failure are missing",
    );
  },

  async "damaged data causes a corrupt error that names the file and the offset"(
    fixture,
  ) {
    const [storage] = await fixture.open();
    await storage.write([createGroup(1)]);
    for (let index = 1; index <= 5; index++) {
      await storage.write([append(1, [command(1, index)])]);
    }
    await storage.close();
    await fixture.data.damage(1, 3);
    const error = await rejection(async () => {
      const [, { groups }] = await fixture.open();
      for (const { damage } of groups) if (damage !== undefined) throw damage;
    }, "an opening of damaged data");
    check(
      isRaftError(error, "corrupt"),
      `an opening of damaged data rejected with ${error}, expected corrupt`,
    );
    check((error.file ?? "") !== "", "the error does not name a file");
    check(error.offset !== undefined, "the error does not name an offset");
  },
};

/** Batches for several groups. Some of the batches replace entries. */
function mixedBatches(): GroupWrite[][] {
  return [
    [createGroup(1), createGroup(2)],
    [append(1, commands(1, 1, 3)), append(2, commands(1, 1, 1))],
    [append(1, commands(2, 2, 6))],
    [{
      group: 2,
      hardState: { term: 3, vote: null, commit: 1 },
      entries: commands(3, 2, 400),
    }],
    [append(2, commands(4, 3, 3)), append(1, commands(5, 7, 9, 5000))],
  ];
}

function overwrite(entries: readonly Entry[]): void {
  for (const entry of entries) {
    if (entry.type === "command") entry.data.fill(0xdd);
  }
}

/** Ignores the outcome of a write. The case checks the stored data instead. */
function ignore(promise: Promise<unknown>): void {
  promise.catch(() => {});
}
