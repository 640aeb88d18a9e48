/**
 * The default secret of members on a loopback address. Every account of a
 * computer can connect to such an address, but only one can read this file.
 *
 * @module
 */
import { randomBytes, randomUUID } from "node:crypto";
import fs from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { messageOf } from "../../src/contracts/errors.ts";
import { isObject } from "../../src/util/is_object.ts";
import type { LinkConfig } from "../link/options.ts";

const FILE_NAME = ".balsa-secret";
const SECRET = /^[\da-f]{64}$/;

/** Connects the members of one thread if the account has no usable file. */
let threadSecret: string | undefined;

/**
 * Makes a transport admit only hosts of the same account. The file is read for
 * each connection, so that all processes follow when it is deleted.
 */
export function withAccountSecret(
  config: LinkConfig,
  findHome: () => string = homedir,
): LinkConfig {
  let source = "";
  const read = (): string => {
    try {
      const path = join(findHome(), FILE_NAME);
      source = `it admits only hosts that can read ${path}`;
      return readSecret(path);
    } catch (error) {
      source =
        `it admits only its own process, because it cannot use ~/${FILE_NAME} (${
          messageOf(error)
        })`;
      return threadSecret ??= newSecret();
    }
  };
  return {
    ...config,
    secrets: () => [read()],
    secretAdvice: () =>
      `. This host has no \`secret\`, so ${source}. Give all members the same \`secret\`, or set \`insecure\` on all of them`,
  };
}

function newSecret(): string {
  return randomBytes(32).toString("hex");
}

function readSecret(path: string): string {
  if (!fs.existsSync(path)) createSecret(path);
  const { mode, uid } = fs.statSync(path);
  // Windows has no modes, and keeps a user's profile private.
  const isShared = process.platform !== "win32" &&
    ((mode & 0o077) !== 0 || uid !== process.geteuid?.());
  if (isShared) {
    throw new Error("Another account has access to the file. Delete it");
  }
  const secret = fs.readFileSync(path, "utf8").trim();
  if (SECRET.test(secret)) return secret;
  throw new Error("The file is damaged. Delete it");
}

/** Links a complete file, because several processes may start at once. */
function createSecret(path: string): void {
  const temporary = `${path}.${randomUUID()}`;
  const file = fs.openSync(temporary, "wx", 0o600);
  try {
    fs.writeFileSync(file, `${newSecret()}\n`);
    fs.fsyncSync(file);
    fs.linkSync(temporary, path);
  } catch (error) {
    if (!isObject(error) || error.code !== "EEXIST") throw error;
  } finally {
    fs.closeSync(file);
    fs.unlinkSync(temporary);
  }
}
