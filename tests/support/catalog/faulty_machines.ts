/**
 * State machines that hang or fail in one method.
 *
 * @module
 */
import { KvMachine } from "@balsa/raft/machines/kv";

export const METHODS = ["open", "restore", "snapshot", "close"] as const;

/** A machine whose `method` first awaits `fault`. */
export function faultyMachine(
  method: typeof METHODS[number] | undefined,
  fault: () => Promise<void>,
): KvMachine {
  const machine = new KvMachine();
  const restore = machine.restore.bind(machine);
  const snapshot = machine.snapshot.bind(machine);
  const enter = (name: typeof method) => name === method ? fault() : undefined;
  let isClosed = false;
  return Object.assign(machine, {
    open: () => enter("open"),
    close() {
      isClosed = true;
      return enter("close");
    },
    async restore(chunks: AsyncIterable<Uint8Array>) {
      await enter("restore");
      await restore(chunks);
    },
    snapshot() {
      const source = snapshot();
      return {
        async *chunks() {
          await enter("snapshot");
          for await (const chunk of source.chunks()) {
            // Like a machine with files of its own.
            if (isClosed) throw new Error("The machine is closed");
            yield chunk;
          }
        },
      };
    },
  });
}
