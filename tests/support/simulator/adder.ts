/**
 * A small state machine, as a user would write it, and operations of its
 * clients.
 *
 * @module
 */
import type {
  CommittedCommand,
  ExtendedMachine,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../../../src/contracts/state_machine.ts";
import type { HistoryEntry, Workload } from "../../../src/simulator/mod.ts";

/**
 * A state machine that adds numbers. Every command and query returns the sum.
 * Commands are applied asynchronously.
 */
export class Adder implements StateMachine<number, number, "sum", number> {
  readonly command: Schema<number> = { parse: Number };
  protected sum = 0;

  async apply(entries: readonly CommittedCommand<number>[]): Promise<number[]> {
    const results: number[] = [];
    for (const entry of entries) {
      await Promise.resolve();
      results.push(this.add(entry));
    }
    return results;
  }

  query(): number | Promise<number> {
    return this.sum;
  }

  snapshot(): SnapshotSource {
    const text = this.write();
    return {
      async *chunks() {
        for (const character of text) {
          yield await Promise.resolve(new TextEncoder().encode(character));
        }
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    let text = "";
    for await (const chunk of chunks) text += new TextDecoder().decode(chunk);
    this.read(text);
  }

  protected add({ command }: CommittedCommand<number>): number {
    return this.sum += command;
  }

  /** Returns the state as text of single-byte characters. */
  protected write(): string {
    return `${this.sum}`;
  }

  /** Restores the state from a text that `write` has returned. */
  protected read(text: string): void {
    this.sum = Number(text);
  }
}

/** The history that clients of an {@linkcode Adder} saw. */
export type AdderHistory = readonly HistoryEntry<
  number,
  number,
  "sum",
  number
>[];

/** A workload whose clients add numbers and query the sum. */
export function adding(
  machine: () => ExtendedMachine<number, number, "sum", number> = () =>
    new Adder(),
): Workload<number, number, "sum", number> {
  return {
    machine,
    next: (random) =>
      random.chance(0.3)
        ? { type: "query", query: "sum" }
        : { type: "command", command: random.between(1, 9) },
  };
}
