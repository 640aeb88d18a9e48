/**
 * A state machine for tests. It records its calls, and misbehaves on request.
 *
 * @module
 */
import { decodeCbor, encodeCbor } from "../../../src/codec/cbor.ts";
import { copyBytes, joinBytes } from "../../../src/util/bytes.ts";
import type {
  CommittedCommand,
  Schema,
  SnapshotSource,
  StateMachine,
} from "../../../src/contracts/state_machine.ts";

/** A command. Text with `!` requests a special result, see `#applyOne`. */
export interface Line {
  readonly text: string;
}

/** Options that change the behaviour of a journal. */
export interface JournalOptions {
  /**
   * Number of extra results that `apply` returns. If it is negative, results
   * are missing.
   */
  readonly surplus?: number;
  /**
   * Makes `apply` wait for `release`. An unknown query then rejects instead of
   * throwing.
   */
  readonly async?: boolean;
  /** Sets `appliedIndex`, like a machine with its own disk. */
  readonly durable?: boolean;
  /** The error that every query throws. */
  readonly queryError?: Error;
}

/**
 * Lines in the order of the log. Applying a command twice adds a second line.
 */
export class Journal
  implements StateMachine<Line, unknown, "lines", readonly string[]> {
  readonly command: Schema<Line> = { parse: parseLine };
  /** Texts of the commands in each call of `apply`. */
  readonly calls: string[][] = [];
  /** Number of captures that were not released. */
  captures = 0;
  lines: string[] = [];
  #appliedIndex = 0;
  #release: () => void = () => {};
  readonly #options: JournalOptions;

  constructor(options: JournalOptions = {}) {
    this.#options = options;
  }

  get appliedIndex(): number | undefined {
    return this.#options.durable === true ? this.#appliedIndex : undefined;
  }

  skipRevisions(count: number, index: number): void {
    this.calls.push([`skip ${count} at ${index}`]);
    this.#appliedIndex = index;
  }

  apply(
    entries: readonly CommittedCommand<Line>[],
  ): unknown[] | Promise<unknown[]> {
    this.calls.push(entries.map(({ command }) => command.text));
    if (this.#options.async !== true) {
      return this.#apply(entries);
    }
    return new Promise<void>((resolve) => {
      this.#release = resolve;
    }).then(() => this.#apply(entries));
  }

  /** Continues a pending `apply`. Later calls of `apply` do not wait. */
  release(): void {
    this.#release();
    const options: { async?: boolean } = this.#options;
    options.async = false;
  }

  query(query: "lines"): readonly string[] | Promise<readonly string[]> {
    const { queryError } = this.#options;
    if (queryError !== undefined) {
      throw queryError;
    }
    if (query !== "lines") {
      const error = new Error("No such query");
      if (this.#options.async === true) {
        return Promise.reject(error);
      }
      throw error;
    }
    return this.lines.slice();
  }

  snapshot(): SnapshotSource {
    const state = encodeCbor([this.#appliedIndex, this.lines]);
    const bytes = copyBytes(state);
    this.captures += 1;
    return {
      async *chunks() {
        yield bytes.subarray(0, 3);
        yield bytes.subarray(3);
      },
      release: () => {
        this.captures -= 1;
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const parts: Uint8Array[] = [];
    for await (const chunk of chunks) {
      parts.push(copyBytes(chunk));
    }
    const [index, lines] = decodeCbor(joinBytes(parts)) as [number, string[]];
    this.#appliedIndex = index;
    this.lines = lines;
  }

  /** Returns the size of the snapshot of a journal with one line per entry. */
  sizeOf(lines: readonly string[]): number {
    return encodeCbor([lines.length, lines]).length;
  }

  #apply(entries: readonly CommittedCommand<Line>[]): unknown[] {
    const results = entries.map((entry) => this.#applyOne(entry));
    const { surplus = 0 } = this.#options;
    return surplus < 0
      ? results.slice(0, surplus)
      : results.concat(Array.from({ length: surplus }, () => null));
  }

  #applyOne({ index, command: { text } }: CommittedCommand<Line>): unknown {
    if (text === "!throw") {
      throw new Error("Told to throw");
    }
    const line = `${index}:${text}`;
    this.lines.push(line);
    this.#appliedIndex = index;
    if (text === "!bytes") {
      return { bytes: new Uint8Array([1, 2, 3]) };
    }
    if (text.startsWith("!repeat ")) {
      return "x".repeat(Number(text.slice(8)));
    }
    const special: Readonly<Record<string, unknown>> = {
      "!undefined": undefined,
      "!null": null,
    };
    return Object.hasOwn(special, text)
      ? special[text]
      : { line, count: this.lines.length };
  }
}

function parseLine(input: unknown): Line {
  if (
    typeof input !== "object" || input === null || !("text" in input) ||
    typeof input.text !== "string"
  ) {
    throw new Error("not a line of text");
  }
  return { text: input.text };
}
