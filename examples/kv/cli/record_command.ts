/**
 * `kv record`: saves the latest inputs of a member for the simulator.
 *
 * @module
 */
import { closeSync, openSync, rmSync, writeFileSync } from "node:fs";
import { BACKUP_HEADERS } from "../http/backups.ts";
import { showError } from "../http/servers.ts";
import { EXIT, type ExitCode, ExitError, messageOf } from "../util/exit.ts";
import type { Call } from "./client_command.ts";
import { formatBytes } from "./output.ts";

/**
 * Downloads the recording of a member to a new file.
 *
 * @throws {ExitError} Code 1, if no server responds or the file cannot be
 * written.
 */
export async function runRecord(call: Call): Promise<ExitCode> {
  const { args: [file = ""], form, io, servers } = call;
  const response = await servers.call("/record");
  // The response of a proxy has another content type.
  const type = response.headers.get("content-type");
  if (!response.ok || type !== BACKUP_HEADERS["content-type"]) {
    return await showError(response, io, form);
  }
  const recording = new Uint8Array(await response.arrayBuffer());
  try {
    writeNewFile(file, recording);
  } catch (error) {
    const message = `Cannot write the recording: ${messageOf(error)}`;
    throw new ExitError(EXIT.failed, message, error);
  }
  const bytes = recording.length;
  io.out(
    form === "json"
      ? JSON.stringify({ file, bytes })
      : `wrote ${file} (${formatBytes(bytes)})`,
  );
  return EXIT.ok;
}

/**
 * Writes a file that does not exist yet. If this fails, for example because the
 * disk is full, there is no file.
 */
function writeNewFile(file: string, content: Uint8Array): void {
  closeSync(openSync(file, "wx"));
  try {
    writeFileSync(file, content);
  } catch (error) {
    rmSync(file);
    throw error;
  }
}
