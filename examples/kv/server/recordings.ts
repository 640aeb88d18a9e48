/**
 * The files with its latest inputs that a member leaves after an error.
 * `deno task sim --replay` replays them.
 *
 * @module
 */
import type { RaftErrorCode } from "@balsa/raft";
import { existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { messageOf } from "../internal/server.ts";
import type { KvGroup } from "../http/store.ts";

/** Why a member stops without an error. */
export const PLANNED_STOPS: ReadonlySet<RaftErrorCode> = new Set([
  "stopped",
  "removed",
]);

/** Returns the file that {@linkcode keepRecording} writes. */
export function recordingFile(directory: string, group: number): string {
  return join(directory, `group-${group}.recording`);
}

/**
 * Writes the recording of a member to the data directory when the member stops
 * because of an error. Keeps an older file: if the member fails again at each
 * start, the first recording shows the cause.
 *
 * @param report Gets a log line that says where the recording is.
 */
export async function keepRecording(
  group: KvGroup,
  directory: string,
  report: (line: string) => void,
): Promise<void> {
  const { code } = await group.closed;
  if (PLANNED_STOPS.has(code)) return;
  const file = recordingFile(directory, group.group);
  if (existsSync(file)) {
    return report(
      `${file} shows an earlier error and is not replaced; remove the file after you have examined it`,
    );
  }
  const recording = await group.recording();
  const part = `${file}.tmp`;
  try {
    writeFileSync(part, recording, { mode: 0o600 });
    renameSync(part, file);
    report(`see ${file} for its latest inputs`);
  } catch (error) {
    // A full disk may be the reason why the member has stopped.
    rmSync(part, { force: true });
    report(`cannot write its latest inputs to ${file}: ${messageOf(error)}`);
  }
}
