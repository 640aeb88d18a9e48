/**
 * Real directories on small disks and on failing disks.
 *
 * @module
 */
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  type FileHandle,
  nodeFileSystem,
  type WalFileSystem,
} from "../../../storage/node/file_system.ts";

/** A directory on a disk with little space. */
export interface SmallDisk {
  readonly directory: string;
  readonly fileSystem: WalFileSystem;
  /** Adds space. */
  grow(): void;
  /** Removes the directory with its content. */
  remove(): void;
}

const SMALL_MIB = 6;
const LARGE_MIB = 64;

/** Returns an error like those of the operating system. */
export function systemError(code: string, action: string): Error {
  return Object.assign(new Error(`${code}: ${action}`), { code });
}

/** Returns the real file system with some functions replaced. */
export function replaceOperations(
  replacements: (real: WalFileSystem) => Partial<WalFileSystem>,
): WalFileSystem {
  const real = nodeFileSystem();
  return { ...real, ...replacements(real) };
}

/** Mounts a small tmpfs. The test must declare `requires("mounts")`. */
export function mountSmallDisk(mib = SMALL_MIB): SmallDisk {
  const directory = mkdtempSync(join(tmpdir(), "balsa-full-"));
  const mount = (...args: string[]) =>
    execFileSync("mount", args, { stdio: "ignore" });
  mount("-t", "tmpfs", "-o", `size=${mib}m`, "balsa", directory);
  return {
    directory,
    fileSystem: nodeFileSystem(),
    grow: () => mount("-o", `remount,size=${LARGE_MIB}m`, directory),
    remove: () => {
      execFileSync("umount", ["--lazy", directory]);
      rmSync(directory, { recursive: true });
    },
  };
}

/**
 * Returns a directory on the normal disk with a limit on the growth of its
 * files.
 */
export function limitedDisk(): SmallDisk {
  const directory = mkdtempSync(join(tmpdir(), "balsa-full-"));
  let room = SMALL_MIB << 20;
  const take = (real: WalFileSystem, file: FileHandle, end: number) => {
    const growth = Math.max(0, end - real.size(file));
    if (growth > room) throw systemError("ENOSPC", "no space left on device");
    room -= growth;
  };
  const fileSystem = replaceOperations((real) => ({
    write: (file, bytes, position) => {
      take(real, file, position + bytes.length);
      return real.write(file, bytes, position);
    },
    writeLater: async (file, bytes, position) => {
      take(real, file, position + bytes.length);
      return await real.writeLater(file, bytes, position);
    },
  }));
  return {
    directory,
    fileSystem,
    grow: () => {
      room += LARGE_MIB << 20;
    },
    remove: () => rmSync(directory, { recursive: true }),
  };
}
