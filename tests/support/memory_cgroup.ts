/**
 * Real memory limits for child processes. Each is a cgroup below that of this
 * process, so the limits of this process still apply.
 *
 * @module
 */
import { randomUUID } from "node:crypto";
import {
  existsSync,
  mkdirSync,
  readFileSync,
  rmdirSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";

export class MemoryCgroup implements Disposable {
  readonly #path: string;

  /** @throws {Error} If this process may not create the cgroup. */
  constructor(bytes: number) {
    const own = readFileSync("/proc/self/cgroup", "utf8");
    const v1 = /^\d+:memory:(.*)$/m.exec(own)?.[1];
    const parent = v1 === undefined
      ? join("/sys/fs/cgroup", /^0::(.*)$/m.exec(own)?.[1] ?? "")
      : join("/sys/fs/cgroup/memory", v1);
    this.#path = join(parent, `balsa-${randomUUID()}`);
    mkdirSync(this.#path);
    const [limit, swap, swapBytes] = v1 === undefined
      ? ["memory.max", "memory.swap.max", 0]
      : ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes", bytes];
    try {
      this.#write(limit, bytes);
      // Swapping would hide a memory shortage.
      if (existsSync(join(this.#path, swap))) this.#write(swap, swapBytes);
    } catch (error) {
      rmdirSync(this.#path);
      throw error;
    }
  }

  /** For the option `script` of a `TestProcess`. */
  get script(): string {
    return `echo $$ > '${this.#path}/cgroup.procs' && exec "$@"`;
  }

  /** Its processes must have ended. */
  [Symbol.dispose](): void {
    rmdirSync(this.#path);
  }

  #write(file: string, value: number): void {
    // Without the flag, a missing controller would look like a denied access.
    writeFileSync(join(this.#path, file), `${value}`, { flag: "r+" });
  }
}

export function canLimitMemory(): boolean {
  try {
    new MemoryCgroup(1 << 30)[Symbol.dispose]();
    return true;
  } catch {
    return false;
  }
}
