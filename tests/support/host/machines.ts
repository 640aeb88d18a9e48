/**
 * State machines that record the applied commands.
 *
 * @module
 */
import { setInternals } from "../../../src/contracts/machine_internals.ts";
import type {
  CommittedCommand,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../../../src/contracts/state_machine.ts";

const text: Schema<string> = {
  parse(input: unknown): string {
    if (typeof input === "string") return input;
    throw new TypeError(`a command is a string, not ${typeof input}`);
  },
};

/** Stores every command. The result is the number of commands. */
export class Journal implements StateMachine<string, number, null, string[]> {
  readonly command: Schema<string> = text;
  readonly lines: string[] = [];

  apply(
    entries: readonly CommittedCommand<string>[],
  ): number[] | Promise<number[]> {
    return entries.map(({ command }) => {
      if (command === "throw") throw new Error("the machine broke");
      return this.lines.push(command);
    });
  }

  query(query: null): string[] {
    if (query !== null) throw new Error("the query broke");
    return [...this.lines];
  }

  snapshot(): SnapshotSource {
    const lines = [...this.lines];
    return { chunks: () => toChunks(lines) };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const decoder = new TextDecoder();
    let stored = "";
    for await (const chunk of chunks) {
      stored += decoder.decode(chunk, { stream: true });
    }
    this.lines.splice(0, Infinity, ...stored.split("\n").slice(0, -1));
  }
}

/** A journal whose batches wait for {@linkcode pass}. */
export class SlowJournal extends Journal {
  #waiting: (() => void)[] = [];
  applyCount = 0;

  override async apply(
    entries: readonly CommittedCommand<string>[],
  ): Promise<number[]> {
    this.applyCount++;
    await new Promise<void>((pass) => this.#waiting.push(pass));
    return super.apply(entries);
  }

  pass(): void {
    for (const pass of this.#waiting.splice(0)) pass();
  }
}

/** A state machine that returns every command as its result. */
export class Echo {
  readonly command: Schema<unknown>;
  readonly applied: unknown[] = [];

  constructor(command: Schema<unknown> = { parse: (input) => input }) {
    this.command = command;
    // An echo knows every command, also the output of a transforming schema.
    setInternals(this, { checksCommands: true });
  }

  apply(entries: readonly CommittedCommand<unknown>[]): unknown[] {
    return entries.map(({ command }) => {
      this.applied.push(command);
      return command;
    });
  }

  query(query: unknown): unknown {
    return query;
  }

  snapshot(): SnapshotSource {
    return { chunks: () => new Blob([]).stream() };
  }

  restore(): Promise<void> {
    return Promise.resolve();
  }
}

/** Yields one chunk per line. */
async function* toChunks(lines: readonly string[]): AsyncIterable<Uint8Array> {
  const encoder = new TextEncoder();
  for (const line of lines) yield encoder.encode(`${line}\n`);
}
