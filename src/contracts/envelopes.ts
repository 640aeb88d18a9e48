/**
 * Envelope helpers: sizes for queue limits, and copies for transports that do
 * not serialize messages.
 *
 * @module
 */
import type { Message } from "../core/message.ts";
import { type Entry, entryBytes } from "../core/types.ts";
import type { MachineVersions } from "./state_machine.ts";
import type { Envelope } from "./transport.ts";

/** Bytes added to the payload size of each envelope. */
const OVERHEAD_BYTES = 32;

/** The lowest throughput at which a connection counts as working. */
export const MIN_BYTES_PER_MS = 20;

/** Returns false for host-to-host requests and responses. */
export function isForMember(envelope: Envelope): envelope is Envelope<Message> {
  return envelope.message.type !== "host";
}

/** Returns the approximate size of an envelope in bytes, to limit queues. */
export function envelopeBytes({ message }: Envelope): number {
  let bytes = OVERHEAD_BYTES;
  if (message.type === "appendEntries") {
    for (const entry of message.entries) bytes += entryBytes(entry);
  } else if (message.type === "propose") {
    for (const command of message.commands) bytes += command.length;
  } else if (message.type === "host") bytes += message.data.length;
  return bytes;
}

/** Returns the sum of {@linkcode envelopeBytes}. */
export function envelopesBytes(envelopes: readonly Envelope[]): number {
  let bytes = 0;
  for (const envelope of envelopes) bytes += envelopeBytes(envelope);
  return bytes;
}

/**
 * Returns true for a small message that may overtake data, such as a heartbeat or
 * a vote. Even an empty append must keep its place, or it would be rejected.
 */
export function isUrgent({ isOrdered, message }: Envelope): boolean {
  switch (message.type) {
    case "appendEntries":
    case "propose":
    case "proposeResponse":
    case "host":
      return false;
    default:
      return isOrdered !== true;
  }
}

/** Returns `undefined` for a release that has passed its check. */
export function classifyRelease(
  versions: MachineVersions | null,
): Envelope["releaseState"] {
  if (versions?.problem !== undefined) return "refused";
  return versions?.checkedPercent === undefined ? undefined : "checking";
}

/** Returns the fields that describe a member's release in its envelopes. */
export function versionField(
  versions: MachineVersions | null,
  { isDraining = false } = {},
): Pick<Envelope, "machineVersion" | "releaseState"> | undefined {
  const { own = 1 } = versions ?? {};
  const version = own === 1 ? undefined : { machineVersion: own };
  const releaseState = classifyRelease(versions) ??
    (isDraining ? "draining" : undefined);
  return releaseState === undefined ? version : { ...version, releaseState };
}

/** Returns a copy that shares no bytes with the sender's envelope (H121). */
export function copyEnvelope(envelope: Envelope): Envelope {
  return { ...envelope, message: copyMessage(envelope.message) };
}

function copyMessage(message: Envelope["message"]): Envelope["message"] {
  switch (message.type) {
    case "host":
      return { ...message, data: new Uint8Array(message.data) };
    case "appendEntries":
      return { ...message, entries: copyEntries(message.entries) };
    case "propose":
      return {
        ...message,
        commands: message.commands.map((command) => new Uint8Array(command)),
      };
    case "installSnapshot":
      return structuredClone(message);
    default:
      return { ...message };
  }
}

/**
 * Copies entries. All copied commands share one buffer, because separate
 * buffers would cost ten times as much.
 */
function copyEntries(entries: readonly Entry[]): Entry[] {
  let total = 0;
  for (const entry of entries) {
    if (entry.type === "command") total += entry.data.length;
  }
  const block = new Uint8Array(total);
  let at = 0;
  return entries.map((entry) => {
    if (entry.type !== "command") return structuredClone(entry);
    block.set(entry.data, at);
    const data = block.subarray(at, at += entry.data.length);
    return { ...entry, data };
  });
}
