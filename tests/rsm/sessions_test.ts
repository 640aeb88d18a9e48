import { describe, it } from "node:test";
import { assert, assertEquals, assertThrows } from "@std/assert";
import type { SessionLimits } from "../../src/rsm/limits.ts";
import { Sessions } from "../../src/rsm/sessions.ts";
import { below, seededRandom } from "../support/random.ts";

const small: SessionLimits = {
  maxClients: 2,
  maxRetiredClients: 2,
  maxResultsPerClient: 3,
  maxResults: 5,
  maxForgottenClients: 1_000,
  maxResultBytes: 1_000,
};

/** Passes a command to the table. All commands have the same digest. */
function offer(table: Sessions, client: string, sequence: number) {
  return table.admit({ client, sequence, origin: 0, index: 9, digest: 1 });
}

function admit(table: Sessions, client: string, ...sequences: number[]) {
  return sequences.map((sequence) => offer(table, client, sequence).type);
}

describe("Sessions.admit()", () => {
  it("applies a command once, and returns the same slot for repeated commands (H102)", () => {
    const table = new Sessions(small);
    const first = offer(table, "a", 7);
    const second = offer(table, "a", 7);
    assert(first.type === "apply" && second.type === "repeat");
    assert(first.slot === second.slot);
  });

  it("accepts sequence numbers in any order and with gaps", () => {
    const table = new Sessions(small);
    assertEquals(admit(table, "a", 100, 5, 50), ["apply", "apply", "apply"]);
    assertEquals(admit(table, "a", 5, 100, 50), ["repeat", "repeat", "repeat"]);
  });

  it("refuses sequence numbers up to the highest one whose result was dropped", () => {
    const table = new Sessions(small);
    admit(table, "a", 1, 2, 3, 4);
    assertEquals(admit(table, "a", 1, 0, 2, 4), [
      "expired",
      "expired",
      "repeat",
      "repeat",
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
      assertEquals(admit(table, client, 0, 0), ["apply", "repeat"]);
    }
    assertEquals(table.clientCount, 4);
  });

  it("retires the client that the log shows as least recently used (H106)", () => {
    const table = new Sessions(small);
    admit(table, "a", 1);
    admit(table, "b", 1);
    admit(table, "a", 1); // A repeat is a use, too.
    admit(table, "c", 1);
    assertEquals([table.clientCount, table.retiredCount], [2, 1]);
    assertEquals(admit(table, "a", 1), ["repeat"]);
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
      "repeat",
      "expired",
    ]);
  });

  it("refuses all commands of a forgotten client", () => {
    const table = new Sessions(small);
    for (const client of ["a", "b", "c", "d", "e"]) {
      admit(table, client, 1);
    }
    assertEquals([table.clientCount, table.retiredCount], [2, 2]);
    assertEquals(admit(table, "b", 1), ["expired"]);
    assertEquals(admit(table, "a", 1, 2), ["forgotten", "forgotten"]);
    assertEquals(admit(table, "f", 0), ["apply"]);
  });

  it("refuses another command with a used sequence number", () => {
    const table = new Sessions(small);
    const command = { client: "a", sequence: 1, origin: 0, index: 1 };
    assertEquals(table.admit({ ...command, digest: 5 }).type, "apply");
    assertEquals(table.admit({ ...command, digest: 6 }).type, "reused");
    assertEquals(table.admit({ ...command, digest: 5 }).type, "repeat");
  });

  it("limits the results of all clients together", () => {
    const table = new Sessions({ ...small, maxClients: 100 });
    admit(table, "a", 0, 1);
    admit(table, "b", 0, 1, 2);
    assertEquals([table.resultCount, table.clientCount], [5, 2]);
    admit(table, "c", 0);
    assertEquals([table.resultCount, table.clientCount], [4, 2]);
    assertEquals(admit(table, "a", 1), ["expired"]);
  });

  it("agrees with a simple table without optimisations", () => {
    for (let seed = 1; seed <= 40; seed++) {
      compareWithNaive(seed);
    }
  });
});

/**
 * A simple version of `Sessions`, with lists that are sorted again for each
 * command.
 */
class NaiveSessions {
  /** The clients, least recently used first. */
  clients: { client: string; floor: number; kept: number[] }[] = [];
  retired: { client: string; floor: number }[] = [];
  readonly forgotten: Set<string> = new Set();
  readonly limits: SessionLimits;

  constructor(limits: SessionLimits) {
    this.limits = limits;
  }

  admit(client: string, sequence: number): string {
    const active = this.clients.find((each) => each.client === client);
    const idle = this.retired.find((each) => each.client === client);
    if (active !== undefined) {
      this.clients = this.clients.filter((each) => each !== active);
      this.clients.push(active);
    }
    if (active?.kept.includes(sequence) === true) {
      return "repeat";
    }
    if (this.forgotten.has(client) || idle?.floor === Infinity) {
      return "forgotten";
    }
    if (sequence <= (active?.floor ?? idle?.floor ?? -1)) {
      return "expired";
    }
    this.retired = this.retired.filter((each) => each !== idle);
    const record = active ?? { client, floor: idle?.floor ?? -1, kept: [] };
    if (active === undefined) {
      this.clients.push(record);
    }
    record.kept = [...record.kept, sequence].sort((a, b) => a - b);
    if (record.kept.length > this.limits.maxResultsPerClient) {
      record.floor = record.kept.shift() ?? NaN;
    }
    this.#shrink();
    return "apply";
  }

  clear(client: string): void {
    this.clients = this.clients.filter((each) => each.client !== client);
    this.retired = this.retired.filter((each) => each.client !== client);
    this.retired.push({ client, floor: Infinity });
    this.#shrink();
  }

  #shrink(): void {
    const { maxClients, maxResults, maxRetiredClients } = this.limits;
    const held = () => this.clients.flatMap(({ kept }) => kept).length;
    while (this.clients.length > maxClients || held() > maxResults) {
      const [oldest] = this.clients.splice(0, 1);
      assert(oldest !== undefined);
      const floor = Math.max(...oldest.kept);
      this.retired.push({ client: oldest.client, floor });
    }
    const surplus = Math.max(0, this.retired.length - maxRetiredClients);
    for (const { client } of this.retired.splice(0, surplus)) {
      this.forgotten.add(client);
    }
  }
}

function compareWithNaive(seed: number): void {
  const random = seededRandom(seed);
  const limits: SessionLimits = {
    maxClients: 1 + below(random, 5),
    maxRetiredClients: below(random, 4),
    maxResultsPerClient: 1 + below(random, 5),
    maxResults: 5 + below(random, 10),
    maxForgottenClients: 1_000,
    maxResultBytes: 1_000,
  };
  const table = new Sessions(limits);
  const naive = new NaiveSessions(limits);
  for (let step = 0; step < 500; step++) {
    const client = `client-${Math.floor(step / 50) + below(random, 8)}`;
    const sequence = Math.max(0, Math.floor(step / 20) + below(random, 9) - 4);
    assertEquals(
      offer(table, client, sequence).type,
      naive.admit(client, sequence),
      `seed ${seed}, step ${step}`,
    );
    if (below(random, 50) === 0) {
      table.capture();
    }
    if (below(random, 100) === 0) {
      table.take({ type: "clear", client }, 9);
      naive.clear(client);
    }
  }
  assertEquals(
    table.capture().clients.map(({ client, floor, sequences }) => ({
      client,
      floor,
      kept: sequences,
    })),
    naive.clients,
  );
  assertEquals(
    table.capture().retired.map(([client, floor]) => ({
      client,
      floor: floor === Number.MAX_SAFE_INTEGER ? Infinity : floor,
    })),
    naive.retired,
  );
  assertEquals(
    table.resultCount,
    naive.clients.flatMap(({ kept }) => kept).length,
  );
}

describe("Sessions.lastSequence()", () => {
  it("returns the highest sequence number of a client until the client is forgotten", () => {
    const table = new Sessions(small);
    admit(table, "a", 3, 7, 5);
    assertEquals(table.lastSequence("a", 9), 7);
    assertEquals(table.lastSequence("b", 9), -1);
    for (const client of ["b", "c"]) admit(table, client, 0);
    assertEquals(table.lastSequence("a", 9), 7);
    for (const client of ["d", "e"]) admit(table, client, 0);
    assertEquals(table.lastSequence("a", 9), undefined);
  });
});

describe("Sessions.take()", () => {
  it("applies new limits immediately, but does not change an earlier capture", () => {
    const table = new Sessions({ ...small, maxClients: 3, maxResults: 9 });
    admit(table, "a", 1);
    admit(table, "b", 1, 2, 3);
    admit(table, "c", 1, 2);
    const before = JSON.stringify(table.capture());
    const captured = table.capture();
    const limits = { ...small, maxResultsPerClient: 2, maxResults: 3 };
    table.take({ type: "limits", limits }, 9);
    assertEquals(
      [table.clientCount, table.retiredCount, table.resultCount],
      [1, 2, 2],
    );
    assertEquals(admit(table, "b", 3, 4), ["expired", "apply"]);
    assertEquals(JSON.stringify(captured), before);
  });

  it("drops the results of a cleared client, and refuses all its commands", () => {
    const table = new Sessions(small);
    admit(table, "a", 1, 2);
    admit(table, "b", 1);
    table.take({ type: "clear", client: "a" }, 9);
    assertEquals([table.clientCount, table.resultCount], [1, 1]);
    assertEquals(admit(table, "a", 2, 3, Number.MAX_SAFE_INTEGER), [
      "forgotten",
      "forgotten",
      "forgotten",
    ]);
    assertEquals(table.lastSequence("a", 9), undefined);
    assertEquals(admit(table, "b", 1, 2), ["repeat", "apply"]);
  });

  it("refuses a cleared client, even if it was unknown, retired or already cleared", () => {
    const table = new Sessions(small);
    for (const client of ["a", "b", "c"]) admit(table, client, 1);
    assertEquals(table.retiredCount, 1);
    for (const client of ["a", "new", "a"]) {
      table.take({ type: "clear", client }, 9);
    }
    assertEquals(table.retiredCount, 2);
    assertEquals(admit(table, "a", 2), ["forgotten"]);
    assertEquals(admit(table, "new", 0), ["forgotten"]);
  });

  it("accepts a new client with a lower start index than a cleared client", () => {
    const table = new Sessions(small);
    admit(table, "~old~1", 0);
    admit(table, "~late~7", 0);
    table.take({ type: "clear", client: "~late~7" }, 9);
    assertEquals(admit(table, "~late~7", 1), ["forgotten"]);
    assertEquals(admit(table, "~fresh~3", 0), ["apply"]);
  });
});

describe("Sessions.capture()", () => {
  it("is not affected by later commands (H68)", () => {
    const table = new Sessions(small);
    admit(table, "a", 1, 2, 3);
    admit(table, "b", 1);
    const captured = table.capture();
    const before = JSON.stringify(captured);
    admit(table, "a", 4, 5);
    admit(table, "b", 2);
    admit(table, "c", 1);
    assertEquals(JSON.stringify(captured), before);
    assert(JSON.stringify(table.capture()) !== before);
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

describe("Sessions.addClient() and addRetired()", () => {
  it("refuse clients that violate an invariant", () => {
    const slot = {
      bytes: new Uint8Array([1]),
      storedAt: 1,
      digest: 1,
      origin: 0,
    };
    const results = (...sequences: number[]) =>
      sequences.map((sequence) => ({ sequence, ...slot }));
    const broken: ((table: Sessions) => void)[] = [
      (table) => table.addClient("a", -1, []),
      (table) => table.addClient("a", 5, results(5)),
      (table) => table.addClient("a", -1, results(2, 1)),
      (table) => table.addClient("a", -1, results(1, 1)),
      (table) => table.addClient("a", -1, results(1, 2, 3, 4)),
      (table) => {
        for (const client of ["a", "b", "c"]) {
          table.addClient(client, -1, results(1));
        }
      },
      (table) => {
        table.addClient("a", -1, results(1));
        table.addRetired("a", 1);
      },
      (table) => {
        table.addRetired("a", 1);
        table.addRetired("a", 1);
      },
      (table) => {
        for (const client of ["a", "b", "c"]) {
          table.addRetired(client, 1);
        }
      },
    ];
    for (const attempt of broken) {
      assertThrows(() => attempt(new Sessions(small)), Error, "Cannot restore");
    }
  });
});
