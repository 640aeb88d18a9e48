import { describe, it } from "node:test";
import {
  assert,
  assertEquals,
  assertInstanceOf,
  assertThrows,
} from "@std/assert";
import * as z from "zod";
import {
  type CommandContext,
  defineMachine,
  HandlerBugError,
  HandlerError,
  Table,
} from "../../../../mod.ts";
import { microtasks } from "../../../support/host/world.ts";
import { assertEachMentions, type Fact } from "../../../support/messages.ts";
import { present } from "../../../support/present.ts";
import {
  accepting,
  assertCode,
  hooksOf,
  Leader,
  withWallClock,
} from "../../../support/machines/define/support.ts";

interface State {
  rows: Table<number, { tags: unknown[] }>;
  list: unknown[];
  count: number;
}

type Script = (state: State, ctx: CommandContext<unknown, unknown>) => unknown;

/** A machine that runs any function as a command or as a query. */
class Scripted {
  readonly declared: State = { rows: new Table(), list: [], count: 0 };
  #script: Script = () => {};
  readonly leader: Leader = new Leader(defineMachine({
    state: this.declared,
    event: accepting<unknown>(),
    commands: {
      run: {
        run: (state, _, ctx) =>
          this.#script(state, ctx as CommandContext<unknown, unknown>),
      },
    },
    // Without the types, which would not let a query write.
    queries: {
      run: (state) => this.#script(state as State, undefined as never),
    },
  }));

  get all(): unknown {
    return this.query(({ count, list, rows }) => [[...rows], list, count]);
  }

  command(script: Script): unknown {
    this.#script = script;
    return this.leader.call("run");
  }

  query(script: Script): unknown {
    this.#script = script;
    return this.leader.ask("run");
  }

  /** Asserts that a command fails after some writes, and changes nothing. */
  assertFails(script: Script, code: string | number, ...facts: Fact[]): void {
    const before = this.all;
    const error = assertThrows(() =>
      this.command((state, ctx) => {
        state.count++;
        state.rows.set(99, { tags: [] });
        ctx.emit("lost");
        ctx.after(0, "run");
        return script(state, ctx);
      })
    );
    assertCode(error, code, ...facts);
    assertEquals(this.all, before);
    assertEquals(this.command((state) => state.rows.has(99)), false);
    assertEquals(this.leader.events, []);
    assertEquals(this.leader.runDue(), 0);
  }
}

describe("a handler that fails", () => {
  it("changes nothing, and gives the caller the code and the message", () => {
    const coded = Object.assign(new Error("Not found"), { code: 404 });
    for (
      const [thrown, code, message] of [
        [new HandlerError("taken", "It is taken"), "taken", "It is taken"],
        [coded, 404, "Not found"],
        [new SyntaxError("Bad"), "SyntaxError", "Bad"],
        ["a text", "Error", "a text"],
        [null, "Error", "null"],
        [Object.create(null), "Error", ""],
        [new Error("x".repeat(5 << 20)), "Error", /^x{10000}$/],
      ] as const
    ) {
      new Scripted().assertFails(
        () => {
          throw thrown;
        },
        code,
        message,
      );
    }
  });

  it("reports which row, field, result or event is not plain data", () => {
    const machine = new Scripted();
    const url = new URL("https://example.org/");
    const scripts: Record<string, Script> = {
      "state.rows[7]: tags.0": (state) => state.rows.set(7, { tags: [url] }),
      "state.list: 0": (state) => state.list.push(url),
      "the result: url": () => ({ url }),
      "the event": (_, ctx) => ctx.emit(url),
    };
    for (const [place, script] of Object.entries(scripts)) {
      machine.assertFails(script, "TypeError", place, "URL");
    }
  });

  it("cannot add, delete or replace a part of the state", () => {
    const machine = new Scripted();
    machine.assertFails((state) => Object.assign(state, { a: 1 }), "TypeError");
    machine.assertFails(
      (state: Partial<State>) => delete state.count,
      "TypeError",
    );
    machine.assertFails(
      (state) => state.rows = new Table(),
      "TypeError",
      "clear()",
    );
  });

  it("cannot delete a range whose bounds come from missing or empty input", () => {
    const machine = new Scripted();
    const lowest = [undefined, "", [], [""], Math.max(), ["", Math.max()]];
    const deleting = (range: object): Script => ({ rows }) =>
      rows.deleteRange(range);
    for (const prefix of [undefined, "", []]) {
      for (const to of [undefined, Math.min(), [Math.min()]]) {
        for (const low of lowest) {
          for (const start of [{ from: low }, { after: low }]) {
            const script = deleting({ ...start, prefix, to });
            const isOpen = prefix === undefined &&
              [low, to].some(Array.isArray) &&
              !("from" in start && low !== undefined && to !== undefined);
            machine.assertFails(
              script,
              "TypeError",
              isOpen ? "prefix: []" : "clear()",
            );
          }
        }
      }
    }
    for (const prefix of [[undefined], [null], new Array(1)]) {
      machine.assertFails(deleting({ prefix }), "TypeError", "missing");
    }
    for (const prefix of [null, NaN]) {
      machine.assertFails(deleting({ prefix }), "TypeError", "key");
    }
    for (
      const range of [{ prefix: [""] }, { from: "", to: "a" }, { from: 0 }]
    ) {
      assertEquals(machine.command(deleting(range)), 0);
    }
  });

  it("cannot select rows with an invalid range", () => {
    const machine = new Scripted();
    const misspelled = { form: 1, to: 5 };
    machine.assertFails(
      ({ rows }) => rows.deleteRange(misspelled),
      "TypeError",
      "form",
    );
    for (const limit of [-1, 1.5, NaN]) {
      machine.assertFails(
        ({ rows }) => [...rows.keys({ limit })],
        "RangeError",
      );
    }
  });

  it("must not return a promise, and cannot access the state after an await", async () => {
    const machine = new Scripted();
    machine.assertFails(
      (state) => Promise.resolve().then(() => state.count++),
      "TypeError",
      "synchronous",
    );
    await microtasks();
    assertEquals(machine.all, [[], [], 0]);
  });
});

describe("a table", () => {
  it("continues after the last key of a page, in both directions", () => {
    const pages = new Scripted().command(({ rows }) => {
      for (let id = 1; id <= 6; id++) rows.set(id, { tags: [] });
      return [
        [...rows.keys({ after: 2, limit: 2 })],
        [...rows.keys({ after: 5, limit: 2, reverse: true })],
      ];
    });
    assertEquals(pages, [[3, 4], [4, 3]]);
  });

  it("rejects property assignment, and reports an iterator returned as a result", () => {
    const machine = new Scripted();
    const failure = (script: Script) =>
      assertThrows(() => machine.command(script));
    assertCode(
      failure(({ rows }) => Object.assign(rows, [1]).size),
      "TypeError",
    );
    assertCode(failure(({ rows }) => rows.keys()), "TypeError", "an iterator");
  });

  it("preserves a lone surrogate in a row", () => {
    const machine = new Scripted();
    const tags = ["a😀".slice(0, 2)];
    machine.command(({ rows }) => rows.set(1, { tags }));
    assertEquals(machine.command(({ rows }) => rows.get(1)), { tags });
  });
});

describe("the effect of a handler", () => {
  it("is refused with tooLarge above the limit, and changes nothing", () => {
    const machine = new Scripted();
    machine.leader.maxBytes = 1_000;
    machine.assertFails(
      ({ rows }) => rows.set(1, { tags: ["x".repeat(1_000)] }),
      "tooLarge",
      1_000,
      "maxEntryBytes",
    );
  });

  it("is small for a range delete and for rows that were only read", () => {
    const machine = new Scripted();
    machine.command(({ rows }) => {
      for (let key = 0; key < 3_000; key++) rows.set(key, { tags: [key] });
    });
    machine.leader.maxBytes = 100;
    assertEquals(machine.command(({ rows }) => [...rows].length), 3_000);
    const range = { from: 1, to: 2_999 };
    assertEquals(machine.command(({ rows }) => rows.deleteRange(range)), 2_998);
    assertEquals(machine.query(({ rows }) => [...rows.keys()]), [0, 2_999]);
  });
});

describe("a reference retained by a handler", () => {
  it("throws after the handler returns, whether it is the state, a table, an iterator or ctx", () => {
    const machine = new Scripted();
    let uses: (() => unknown)[] = [];
    machine.command((state, ctx) => {
      const { rows } = state;
      rows.set(1, { tags: [] });
      const iterator = rows.values();
      uses = [
        () => state.list,
        () => state.count = 5,
        () => rows.get(1),
        () => rows.clear(),
        () => iterator.next(),
        () => ctx.emit("late"),
        () => ctx.after(0, "run"),
        () => ctx.cancel("1"),
      ];
    });
    for (const use of uses) assertThrows(use, TypeError, "already returned");
    assertEquals(machine.all, [[[1, { tags: [] }]], [], 0]);
  });

  it("cannot be used to call ctx from a later handler", () => {
    const machine = new Scripted();
    let emit: (event: unknown) => void;
    machine.command((_, ctx) => void ({ emit } = ctx));
    machine.assertFails(() => emit("late"), "TypeError", "already returned");
  });

  it("is only a copy of the row, field, event or result", () => {
    const machine = new Scripted();
    const kept: unknown[][] = [];
    const keep = (list: unknown[]) => (kept.push(list), list);
    const spoil = () => kept.forEach((list) => list.push("spoiled"));
    machine.command(({ rows }) => rows.set(1, { tags: keep([]) }));
    machine.query((
      state,
    ) => [keep(present(state.rows.get(1)).tags), keep(state.list)]);
    spoil();
    const result = machine.command((state, ctx) => {
      const event: unknown[] = [];
      ctx.emit(event);
      event.push("spoiled");
      keep(state.list);
      return keep(present(state.rows.get(1)).tags);
    });
    machine.command(spoil);
    assertEquals([result, machine.leader.events], [[], [[]]]);
    assertEquals(machine.command((state) => state.rows.get(1)), { tags: [] });
    assertEquals(machine.all, [[[1, { tags: [] }]], [], 0]);
  });

  it("does not alias the stored bytes", () => {
    const machine = new Scripted();
    const bytesIn = ({ rows }: State) => rows.get(1)?.tags as Uint8Array[];
    for (const length of [4, 4_000]) {
      const tags = [new Uint8Array(length)];
      machine.command(({ rows }) => rows.set(1, { tags }));
      machine.query((state) => bytesIn(state)[0]?.fill(1));
      machine.assertFails((state) => {
        bytesIn(state)[0]?.fill(2);
        throw new HandlerError("undo");
      }, "undo");
      assertEquals(
        [machine.query(bytesIn), machine.command(bytesIn)],
        [tags, tags],
      );
    }
  });

  it("yields two independent rows if it is stored twice", () => {
    const machine = new Scripted();
    const empty = { tags: [] };
    machine.command(({ rows }) => [rows.set(1, empty), rows.set(2, empty)]);
    machine.command(({ rows }) => rows.get(1)?.tags.push("a"));
    assertEquals(machine.query(({ rows }) => [...rows.values()]), [
      { tags: ["a"] },
      { tags: [] },
    ]);
    assertEquals(empty, { tags: [] });
  });

  it("cannot affect a machine through the definition's initial state", () => {
    const machine = new Scripted();
    machine.declared.list.push("spoiled");
    machine.assertFails(
      () => machine.declared.rows.size,
      "TypeError",
      "only declares",
    );
    assertEquals(machine.all, [[], [], 0]);
  });
});

describe("a query", () => {
  it("cannot write", () => {
    const machine = new Scripted();
    machine.command(({ rows }) => rows.set(1, { tags: [] }));
    const writes: Script[] = [
      (state) => state.count++,
      ({ rows }) => rows.set(2, { tags: [] }),
      ({ rows }) => rows.delete(1),
      ({ rows }) => rows.deleteRange({ from: 0 }),
      ({ rows }) => rows.clear(),
    ];
    for (const write of writes) {
      const error = assertThrows(() => machine.query(write));
      assertCode(error, "TypeError", "in a query");
    }
    machine.query((
      { list, rows },
    ) => [list.push(1), rows.get(1)?.tags.push(1)]);
    assertEquals(machine.all, [[[1, { tags: [] }]], [], 0]);
  });

  it("decodes a field only once, however often it reads the field", () => {
    const machine = new Scripted();
    machine.command(({ list }) => list.push({}));
    assert(machine.query((state) => state.list.includes(state.list[0])));
  });
});

describe("the input of a handler", () => {
  const doubled = z.int().transform((value) => 2 * value);
  const newMachine = defineMachine({
    state: { last: 0 },
    event: doubled,
    commands: {
      set: {
        input: doubled,
        run(state, value, ctx) {
          ctx.emit(value);
          return state.last = value;
        },
      },
      later: { run: (_state, _input, ctx) => ctx.after(0, "set", 5) },
      half: { run: (_state, _input, ctx) => ctx.emit(0.5) },
    },
    queries: {
      plus: { input: doubled, run: (state, value) => state.last + value },
    },
  });

  it("is transformed once, in a command, a timer, a query and an event", () => {
    const leader = new Leader(newMachine);
    const { command } = leader.machine;
    assert("parse" in command);
    const call = { name: "set", input: 1 };
    assertEquals(command.parse(call), call);
    assertEquals(leader.call("set", 1), 2);
    leader.call("later");
    leader.runAllDue();
    assertEquals(leader.ask("plus", 100), 210);
    assertEquals(leader.events, [4, 20]);
  });

  it("is rejected with invalidCommand if invalid, and has no effect", () => {
    const leader = new Leader(newMachine);
    for (
      const [call, fact] of [
        [() => leader.call("set", "1"), "set"],
        [() => leader.call("later", { timeoutMs: 1 }), "second argument"],
        [() => leader.ask("plus"), "plus"],
        [() => leader.ask("toString"), "no query"],
      ] as const
    ) assertCode(assertThrows(call), "invalidCommand", fact);
    assertEquals(leader.log, []);
  });

  it("fails the call if it produces an invalid event", () => {
    const error = assertThrows(() => new Leader(newMachine).call("half"));
    assertCode(error, "TypeError", "Cannot emit");
  });
});

describe("a problem", () => {
  it("suggests a Table for a growing plain field, until it shrinks", () => {
    const machine = new Scripted();
    const grow: Script = ({ list }) => list.push("x".repeat(5_000));
    machine.command(({ rows }) => rows.set(1, { tags: ["x".repeat(20_000)] }));
    machine.command(grow);
    assertEquals(machine.leader.problems, []);
    machine.command(grow);
    machine.command(grow);
    assertEachMentions(machine.leader.problems, [
      "largeField",
      "state.list",
      "Table",
    ]);
    machine.command(({ list }) => list.length = 0);
    assertEquals(machine.leader.problems, []);
  });

  it("includes the stack for a bug, and is not raised for a deliberate error", () => {
    const machine = new Scripted();
    machine.assertFails(() => {
      throw new HandlerError("taken");
    }, "taken");
    assertEquals(machine.leader.problems, []);
    machine.assertFails(({ rows }) => rows.get(NaN), "TypeError");
    assertEachMentions(machine.leader.problems, ["handlerBug", "run"]);
    assertInstanceOf(
      hooksOf(machine.leader.machine).problems()[0]?.cause,
      TypeError,
    );
  });

  it("is raised for the first five distinct bugs in a handler", () => {
    const machine = new Scripted();
    for (const bug of "aabcdefg") {
      assertThrows(() =>
        machine.command(() => {
          throw new SyntaxError(bug);
        })
      );
    }
    assertEquals(machine.leader.problems.length, 5);
  });

  it("ends ten minutes after a bug last occurred", () =>
    withWallClock((clock) => {
      const machine = new Scripted();
      for (const _ of [1, 2]) {
        assertThrows(
          () => machine.query(({ rows }) => rows.get(NaN)),
          HandlerBugError,
        );
        clock.now += 9 * 60_000;
        assertEquals(machine.leader.problems.length, 1);
      }
      clock.now += 60_000;
      assertEquals(machine.leader.problems, []);
    }));

  it("is raised if the data of a HandlerError is not plain", () => {
    const machine = new Scripted();
    machine.assertFails(
      ({ rows }) => {
        throw new HandlerError("taken", "Taken", rows);
      },
      "TypeError",
      "the error's data",
    );
    assertEachMentions(machine.leader.problems, ["handlerBug"]);
  });
});
