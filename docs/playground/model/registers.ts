/**
 * The replicated state machine. It implements `StateMachine` directly so that the
 * log holds readable commands; `defineMachine` would log their effects.
 *
 * @module
 */
import * as z from "zod/mini";
import type {
  CommittedCommand,
  SnapshotSource,
  StateMachine,
} from "../../../mod.ts";
import type { Entry } from "../../../src/core/types.ts";
import { decodeEntry } from "../../../src/rsm/command_codec.ts";

/** Keeps the latest assignment, such as `x=1`, of each one-letter key. */
export class Registers implements StateMachine<string, null, void, string> {
  readonly command = z.string().check(z.regex(/^[a-z]=\d+$/));
  readonly #latest = new Map<string, string>();

  apply(entries: readonly CommittedCommand<string>[]): null[] {
    for (const { command } of entries) this.#assign(command);
    return entries.map(() => null);
  }

  query(): string {
    return [...this.#latest.values()].sort().join(" ");
  }

  snapshot(): SnapshotSource {
    const bytes = new TextEncoder().encode(this.query());
    return {
      async *chunks() {
        yield bytes;
      },
    };
  }

  async restore(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    let text = "";
    for await (const chunk of chunks) text += new TextDecoder().decode(chunk);
    this.#latest.clear();
    for (const command of text.match(/\S+/g) ?? []) this.#assign(command);
  }

  #assign(command: string): void {
    this.#latest.set(command.charAt(0), command);
  }
}

export function labelOf(entry: Entry): string {
  if (entry.type === "confChange") return "config";
  if (entry.type !== "command") return "no-op";
  const { command, control } = decodeEntry(entry.data);
  return control?.type ?? String(command);
}
