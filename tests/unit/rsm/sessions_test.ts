import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import type { SessionLimits } from "../../../src/rsm/limits.ts";
import { Sessions } from "../../../src/rsm/sessions.ts";
import type { SessionRef } from "../../../src/rsm/session_ref.ts";
import { refOf } from "../../support/rsm/runner_support.ts";
import { below, seededRandom } from "../../support/random.ts";

const small: SessionLimits = {
  maxClients: 2,
  maxRetiredClients: 2,
  maxResultsPerClient: 3,
  maxResults: 5,
  maxResultBytes: 1_000,
};

/** Passes plain commands to the table. All have the same digest. */
function admit(table: Sessions, client: string, ...sequences: number[]) {
  return sequences.map((sequence) => offer(table, `${client}/${sequence}`, 9));
}

function offer(table: Sessions, session: string, index: number) {
  return table.admit(refOf(session), index, 1).type;
}

/** Returns the keys of the active clients and of the retired ones. */
function keysOf(table: Sessions): [active: string[], retired: string[]] {
  const records = [...table.records()];
  return [
    records.filter(({ commands }) => commands.length > 0).map(({ key }) => key),
    records.filter(({ commands }) => commands.length === 0).map(({ key }) =>
      key
    ),
  ];
}

describe("Sessions.admit()", () => {
  it("applies a command once, and points a retry to the first copy (H102)", () => {
    const table = new Sessions(small);
    table.admit(refOf("a/7"), 3, 1);
    table.admit(refOf("a/8"), 4, 1);
    assertEquals(table.admit(refOf("a/7"), 5, 1), {
      type: "retry",
      firstIndex: 3,
    });
  });

  it("accepts sequence numbers in any order and with gaps", () => {
    const table = new Sessions(small);
    assertEquals(admit(table, "a", 100, 5, 50), ["apply", "apply", "apply"]);
    assertEquals(admit(table, "a", 5, 100, 50), ["retry", "retry", "retry"]);
  });

  it("refuses sequence numbers up to the highest one whose result was dropped", () => {
    const table = new Sessions(small);
    admit(table, "a", 1, 2, 3, 4);
    assertEquals(admit(table, "a", 1, 0, 2, 4), [
      "expired",
      "expired",
      "retry",
      "retry",
    ]);
    // Sequence 5 is new, so it is applied. The client then has too many
    // results, and the result with the lowest sequence is dropped.
    admit(table, "b", 10, 20, 30);
    assertEquals(admit(table, "b", 5, 5), ["apply", "expired"]);
  });

  it("distinguishes clients with names such as __proto__ (H133)", () => {
    const limits = { ...small, maxClients: 10, maxResults: 30 };
    const table = new Sessions(limits);
    for (const client of ["__proto__", "constructor", "toString", "a"]) {
      assertEquals(admit(table, client, 0, 0), ["apply", "retry"]);
    }
    assertEquals(keysOf(table)[0].length, 4);
  });

  it("retires the least recently used client, in log order (H106)", () => {
    const table = new Sessions(small);
    admit(table, "a", 1);
    admit(table, "b", 1);
    admit(table, "a", 1); // A retry is a use, too.
    admit(table, "c", 1);
    assertEquals(keysOf(table), [["a", "c"], ["b"]]);
    assertEquals(admit(table, "a", 1), ["retry"]);
    assertEquals(admit(table, "b", 1), ["expired"]);
  });

  it("never applies old commands of a retired client again, but applies new ones (H103)", () => {
    const table = new Sessions(small);
    admit(table, "a", 5, 9);
    admit(table, "b", 1);
    admit(table, "c", 1);
    // Sequence 7 was never applied, but the table no longer knows this, so it
    // refuses the command. Sequence 10 is higher than all earlier ones, so
    // it is certainly new.
    assertEquals(admit(table, "a", 5, 9, 7, 10, 10, 9), [
      "expired",
      "expired",
      "expired",
      "apply",
      "retry",
      "expired",
    ]);
  });

  it("refuses a different command that reuses a sequence number", () => {
    const table = new Sessions(small);
    const types = [5, 6, 5].map((digest) =>
      table.admit(refOf("a/1"), 1, digest).type
    );
    assertEquals(types, ["apply", "reused", "retry"]);
  });

  it("limits the commands of all clients together", () => {
    const table = new Sessions({ ...small, maxClients: 100 });
    admit(table, "a", 0, 1);
    admit(table, "b", 0, 1, 2);
    assertEquals(keysOf(table), [["a", "b"], []]);
    admit(table, "c", 0);
    assertEquals(keysOf(table), [["b", "c"], ["a"]]);
    assertEquals(admit(table, "a", 1), ["expired"]);
  });
});

describe("Sessions after evicting clients", () => {
  const tiny = { ...small, maxClients: 1, maxRetiredClients: 0 };

  it("accept an unknown client only if its sequence exceeds all evicted ones (H102)", () => {
    const table = new Sessions(tiny);
    admit(table, "a", 3);
    admit(table, "b", 9, 2);
    admit(table, "c", 4); // is known before the table forgets sequence 9
    assertEquals(admit(table, "c", 5), ["apply"]);
    assertEquals(admit(table, "new", 9, 10), ["expired", "apply"]);
    assertEquals(admit(table, "b", 9, 2), ["expired", "expired"]);
    // A returning client must not be able to replay its old commands.
    assertEquals(admit(table, "b", 11, 9), ["apply", "expired"]);
  });

  it("accept a command with afterIndex only if no later command was evicted (H102)", () => {
    const table = new Sessions(tiny);
    offer(table, "a/0/0", 5);
    offer(table, "b/0/0", 6);
    assertEquals(offer(table, "a/0/0", 7), "unanchored");
    assertEquals(offer(table, "a/1/4", 8), "unanchored");
    assertEquals(offer(table, "a/1/5", 9), "apply");
    // A returning client must not be able to replay its old commands.
    assertEquals(offer(table, "a/0/0", 10), "unanchored");
  });

  it("never lower the highest evicted index", () => {
    const table = new Sessions({ ...tiny, maxClients: 2 });
    offer(table, "a/0/0", 1);
    offer(table, "b/0/1", 2);
    offer(table, "a/0/0", 3); // The table now forgets b before a.
    offer(table, "c/0/3", 4);
    offer(table, "d/0/4", 5);
    assertEquals(offer(table, "b/0/1", 6), "unanchored");
  });

  it("refuse an afterIndex at or beyond the command's own index", () => {
    const table = new Sessions(small);
    assertEquals(offer(table, "a/0/5", 5), "unanchored");
    assertEquals(offer(table, "a/0/5", 6), "apply");
  });

  it("never evict a client without afterIndex to make room for clients that use it", () => {
    const table = new Sessions(small);
    admit(table, "till", 17);
    for (let index = 10; index < 5_000; index++) {
      assertEquals(offer(table, `${index}/0/${index - 1}`, index), "apply");
    }
    assertEquals([...table.records()].length, 5);
    assertEquals(admit(table, "till", 17, 18), ["expired", "apply"]);
    assertEquals(admit(table, "new", 0), ["apply"]);
  });

  it("never apply a command twice, whatever happens to the table (H102)", () => {
    for (let seed = 1; seed <= 40; seed++) {
      const random = seededRandom(seed);
      let table = new Sessions(small);
      const sent: SessionRef[] = [];
      const applied = new Set<SessionRef>();
      for (let index = 1; index <= 500; index++) {
        const client = `${below(random, 8)}`;
        const afterIndex = below(random, 2) === 0 ? null : index - 1;
        sent.push({ client, nonce: 0, sequence: index, afterIndex });
        const ref = sent.at(-1 - below(random, Math.min(index, 30)));
        assert(ref !== undefined);
        if (table.admit(ref, index, 1).type === "apply") {
          assert(!applied.has(ref), `seed ${seed}, index ${index}`);
          applied.add(ref);
        }
        if (below(random, 50) === 0) table.clear(client);
        if (below(random, 20) === 0) table = table.fork();
        if (below(random, 20) > 0) continue;
        const maxClients = 1 + below(random, 5);
        table.setLimits({
          ...small,
          maxClients,
          maxRetiredClients: below(random, 4),
        });
      }
      assert(applied.size > 20, `only ${applied.size} commands were applied`);
    }
  });
});

describe("Sessions.automaticBytes", () => {
  it("is what forgetting frees, whatever happens to the table", () => {
    const random = seededRandom(1);
    let table = new Sessions(small);
    for (let index = 1; index <= 2_000; index++) {
      const client = `${below(random, 3)}`;
      const nonce = below(random, 3);
      const afterIndex = nonce + below(random, 2) === 0 ? null : index - 1;
      table.admit({ client, nonce, sequence: index, afterIndex }, index, 1);
      if (below(random, 50) === 0) table.clear(client);
      if (below(random, 20) === 0) table.forget(index - below(random, 5));
      if (below(random, 20) === 0) table = table.fork();
      const copy = new Sessions(small, table.forgotten, table.records());
      assertEquals(table.automaticBytes, copy.automaticBytes);
      assertEquals(table.automaticBytes > 0, table.canForget(index));
    }
  });
});

describe("Sessions.setLimits()", () => {
  it("applies new limits immediately", () => {
    const table = new Sessions({ ...small, maxClients: 3, maxResults: 9 });
    admit(table, "a", 1);
    admit(table, "b", 1, 2, 3);
    admit(table, "c", 1, 2);
    const dropped = table.setLimits({
      ...small,
      maxResultsPerClient: 2,
      maxResults: 3,
    });
    assertEquals([dropped.length, keysOf(table)], [4, [["c"], ["a", "b"]]]);
    assertEquals(admit(table, "b", 3, 4), ["expired", "apply"]);
  });
});

describe("Sessions.clear()", () => {
  it("drops and refuses the commands of all sessions with the name", () => {
    const table = new Sessions({ ...small, maxClients: 3 });
    offer(table, "a/1", 1);
    offer(table, "a/1/0", 2);
    offer(table, "ab/1", 3);
    assertEquals(table.clear("a"), [1, 2]);
    for (const session of ["a/1", "a/2", "a/1/0", "a/2/3"]) {
      assertEquals(offer(table, session, 4), "cleared");
    }
    assertEquals(admit(table, "ab", 1, 2), ["retry", "apply"]);
  });

  it("refuses a client that was unknown, retired or already cleared", () => {
    const table = new Sessions(small);
    for (const client of ["a", "b", "c"]) admit(table, client, 1);
    for (const client of ["a", "new", "a"]) table.clear(client);
    assertEquals(admit(table, "a", 2), ["cleared"]);
    assertEquals(admit(table, "new", 0), ["cleared"]);
  });

  it("raises the low-water mark only to the sequence numbers that the client has used", () => {
    const table = new Sessions({ ...small, maxRetiredClients: 0 });
    admit(table, "a", 4);
    table.clear("a");
    assertEquals(admit(table, "a", 4), ["expired"]);
    assertEquals(admit(table, "b", 5), ["apply"]);
  });
});

describe("Sessions.fork()", () => {
  it("does not change when a table evicts its clients (H103)", () => {
    const original = new Sessions(small);
    admit(original, "a", 1, 2, 3);
    for (const table of [original.fork(), original]) {
      admit(table, "b", 1, 2);
      assertEquals(keysOf(table), [["a", "b"], []]);
      admit(table, "b", 3);
      assertEquals(keysOf(table), [["b"], ["a"]]);
    }
  });

  it("returns a table that makes the same decisions, independently of the original (H68)", () => {
    const change = (table: Sessions) => {
      admit(table, "a", 4, 5);
      table.setLimits({ ...small, maxResultsPerClient: 1 });
      for (const client of ["b", "c", "d", "e", "f"]) admit(table, client, 2);
    };
    for (const isForkFirst of [false, true]) {
      const original = new Sessions(small);
      admit(original, "a", 1, 2, 3);
      admit(original, "b", 0, 1);
      const before = original.checksum();
      const fork = original.fork();
      const [first, second] = isForkFirst ? [fork, original] : [original, fork];
      change(first);
      assertEquals(second.checksum(), before);
      change(second);
      assertEquals(second.checksum(), first.checksum());
    }
  });
});

describe("Sessions.checksum()", () => {
  it("depends on the commands, their order, the expired commands and the limits (H103)", () => {
    const histories: (readonly [string, number])[][] = [
      [],
      [["a", 1]],
      [["a", 2]],
      [["b", 1]],
      [["a", 1], ["a", 2]],
      [["a", 1], ["b", 1]],
      [["b", 1], ["a", 1]],
      [["a", 1], ["a", 2], ["a", 3], ["a", 4]],
      [["a", 2], ["a", 3], ["a", 4]],
      [["a", 1], ["b", 1], ["c", 1]],
    ];
    const checksums = histories.map((history) => {
      const table = new Sessions(small);
      history.forEach(([client, sequence]) => admit(table, client, sequence));
      return table.checksum();
    });
    checksums.push(new Sessions({ ...small, maxClients: 3 }).checksum());
    assertEquals(new Set(checksums).size, checksums.length);
  });
});
