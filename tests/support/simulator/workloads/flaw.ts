/**
 * Simulates divergence without touching the machine; see `wrong_states.ts`.
 *
 * @module
 */
import { joinBytes } from "../../../../src/util/bytes.ts";
import { mix32 } from "../../../../src/simulator/base/trace_hash.ts";
import type { WatchedMachine } from "../../../../src/simulator/world/machine.ts";

export class Flaw {
  /** 0 if the state has not diverged. */
  value = 0;
  /** Whether this process has ever computed a wrong checksum. */
  hasShown = false;
  /** Whether a flaw changes the checksum that the machine computes now. */
  readonly #shows: (value: number) => boolean;

  constructor(shows: (value: number) => boolean) {
    this.#shows = shows;
  }

  /** Makes the host see the flaw in the machine's checksums and snapshots. */
  attachTo(machine: WatchedMachine): void {
    const { checksum } = machine;
    const snapshot = machine.snapshot.bind(machine);
    const restore = machine.restore.bind(machine);
    if (checksum !== undefined) {
      Object.assign(machine, { checksum: () => this.#checksum(checksum()) });
    }
    machine.snapshot = () => {
      const source = snapshot();
      const withFlaw = this.#capture();
      return { ...source, chunks: () => withFlaw(source.chunks()) };
    };
    machine.restore = (chunks) => restore(this.#restore(chunks));
  }

  #checksum(right: number): number {
    if (!this.#shows(this.value)) return right;
    this.hasShown = true;
    return mix32(right, this.value) >>> 0;
  }

  /** Captures the current value, to be prepended to a snapshot. */
  #capture(): (chunks: AsyncIterable<Uint8Array>) => AsyncIterable<Uint8Array> {
    const head = Uint8Array.of(this.value);
    return async function* (chunks) {
      let isFirst = true;
      for await (const chunk of chunks) {
        yield isFirst ? joinBytes([head, chunk]) : chunk;
        isFirst = false;
      }
    };
  }

  /** Strips the value from a snapshot, and yields the machine's own bytes. */
  async *#restore(
    chunks: AsyncIterable<Uint8Array>,
  ): AsyncIterable<Uint8Array> {
    let value: number | undefined;
    for await (const chunk of chunks) {
      yield value === undefined ? chunk.subarray(1) : chunk;
      value ??= chunk[0];
    }
    this.value = value ?? 0;
  }
}
