/**
 * Captures a machine's state for a snapshot, and reports any misbehavior as
 * `machineFailed`.
 *
 * @module
 */
import type { LogIndex } from "../core/types.ts";
import { frameChunks } from "../codec/snapshot_frames.ts";
import type { SnapshotSource } from "../contracts/state_machine.ts";
import { isObject } from "../util/is_object.ts";
import { isInstance } from "../util/realm.ts";
import { badReturn, machineFailed } from "./outcomes.ts";

/**
 * Captures `machine`, which has applied the log up to `index`. The returned
 * source yields `frames`, and then the machine's own bytes.
 *
 * @throws {RaftError} `machineFailed`. The methods of the source do the same.
 */
export function captureMachine(
  machine: { snapshot(): SnapshotSource },
  frames: Iterable<Uint8Array>,
  index: LogIndex,
): SnapshotSource {
  const action = `take a snapshot at index ${index}`;
  const guarded = <T>(work: () => T): T => {
    try {
      return work();
    } catch (cause) {
      throw machineFailed(action, cause);
    }
  };
  const captured = guarded(() => {
    const source: unknown = machine.snapshot();
    if (isSnapshotSource(source)) return source;
    throw badReturn("snapshot", source, "an object with the method chunks");
  });
  return {
    async *chunks(): AsyncGenerator<Uint8Array, void, undefined> {
      yield* frameChunks(frames);
      try {
        for await (const chunk of captured.chunks()) yield requireBytes(chunk);
      } catch (cause) {
        throw machineFailed(action, cause);
      }
    },
    release: () => guarded(() => captured.release?.()),
  };
}

/** A machine written in plain JavaScript may yield anything. */
function requireBytes(chunk: unknown): Uint8Array {
  if (isInstance(chunk, Uint8Array)) return chunk;
  throw new TypeError(`A chunk is ${typeof chunk}, expected a Uint8Array`);
}

function isSnapshotSource(source: unknown): source is SnapshotSource {
  return isObject(source) && typeof source.chunks === "function";
}
