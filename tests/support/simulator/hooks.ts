import type { Message } from "../../../src/core/message.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import type { SimHooks } from "../../../src/simulator/world/context.ts";

/** Returns an `onReady` hook that changes each message of a Ready. */
export function changeMessages(
  change: (message: Message, core: RawNode) => Message,
): NonNullable<SimHooks["onReady"]> {
  return (_, ready, core) => ({
    ...ready,
    messages: ready.messages.map((it) => change(it, core)),
    messagesAfterPersist: ready.messagesAfterPersist.map((it) =>
      change(it, core)
    ),
  });
}
