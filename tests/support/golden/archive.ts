/**
 * Archives of golden directories.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { brotliCompressSync, brotliDecompressSync, constants } from "node:zlib";
import { temporaryDirectory } from "../temporary_directory.ts";

/** With this window, the directories of an archive share their common bytes. */
const BROTLI = {
  params: {
    [constants.BROTLI_PARAM_LGWIN]: 24,
    [constants.BROTLI_PARAM_QUALITY]: 9,
  },
};

/** Writes the content of `root` to `archive`, without locks. Needs GNU tar. */
export function pack(root: string, archive: string): void {
  const flags = [
    "--exclude=lock-*",
    "--owner=0",
    "--group=0",
    "--numeric-owner",
  ];
  const tar = execFileSync("tar", [...flags, "-cf", "-", "."], {
    cwd: root,
    maxBuffer: Infinity,
  });
  mkdirSync(dirname(archive), { recursive: true });
  writeFileSync(archive, brotliCompressSync(tar, BROTLI));
}

/** Returns a new directory with these paths of an archive. */
export function unpack(archive: string, ...paths: readonly string[]): string {
  const cwd = temporaryDirectory();
  const input = brotliDecompressSync(readFileSync(archive));
  const members = paths.map((path) => `./${path}`);
  execFileSync("tar", ["-xf", "-", ...members], { cwd, input });
  return cwd;
}
