/**
 * `scanner.ts DIRECTORY`: holds each new file and folder for 0.3 s, like a virus
 * scanner. Others can read and write it, but not rename or remove it. Runs on
 * Deno for Windows, because `node:fs` cannot choose that sharing mode.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { readdirSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";

const HOLD_MS = 300;
const GENERIC_READ = 0x8000_0000;
const FILE_SHARE_READ_WRITE = 0b011;
const OPEN_EXISTING = 3;
/** `FILE_FLAG_BACKUP_SEMANTICS` */
const ALSO_FOLDERS = 0x0200_0000;
const INVALID_HANDLE = -1n;

const { CloseHandle, CreateFileW } = Deno.dlopen("kernel32.dll", {
  CloseHandle: { parameters: ["i64"], result: "i32" },
  CreateFileW: {
    parameters: ["buffer", "u32", "u32", "pointer", "u32", "u32", "pointer"],
    result: "i64",
  },
}).symbols;

function hold(path: string): void {
  const name = Buffer.from(`${path}\0`, "utf16le");
  const mode = [GENERIC_READ, FILE_SHARE_READ_WRITE] as const;
  const flags = [OPEN_EXISTING, ALSO_FOLDERS] as const;
  const handle = CreateFileW(name, ...mode, null, ...flags, null);
  if (handle !== INVALID_HANDLE) setTimeout(CloseHandle, HOLD_MS, handle);
}

const [, , directory = "."] = process.argv;
let seen = new Set<string>();
setInterval(() => {
  try {
    const names = readdirSync(directory, { recursive: true, encoding: "utf8" });
    for (const name of names) if (!seen.has(name)) hold(join(directory, name));
    seen = new Set(names);
  } catch {
    // A folder was renamed or removed during the listing.
  }
}, 2);
console.log("scanning");
