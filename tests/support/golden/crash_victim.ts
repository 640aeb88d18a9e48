/**
 * Runs one operation of `crash_program.ts`, and kills itself with SIGKILL after the
 * given number of steps. Prints "finished" if the operation has fewer.
 *
 * @module
 */
import { writeSync } from "node:fs";
import process from "node:process";
import { present } from "../present.ts";
import {
  type Engine,
  ENGINES,
  OPERATIONS,
  readSettled,
  withTenants,
} from "./crash_program.ts";

const [engine, directory = "", backupFile = "", operation = "", steps] = process
  .argv.slice(2);
const storage = ENGINES[engine as Engine](directory);
const kill = () => process.kill(process.pid, "SIGKILL");

await withTenants(storage, backupFile, async (tenants) => {
  await readSettled(tenants);
  let left = Number(steps);
  const write = storage.write.bind(storage);
  const destroyGroup = storage.destroyGroup.bind(storage);
  // A step stores a command, a new group or its snapshot, or deletes a group.
  storage.write = async (batch, options) => {
    await write(batch, options);
    const isStep = batch.some(({ create, entries, snapshot }) =>
      create || snapshot || entries.some(({ type }) => type === "command")
    );
    if (isStep && --left === 0) kill();
  };
  storage.destroyGroup = async (group) => {
    await destroyGroup(group);
    if (--left === 0) kill();
  };
  await present(OPERATIONS[operation])(tenants);
  await readSettled(tenants);
  writeSync(1, "finished");
  kill();
});
