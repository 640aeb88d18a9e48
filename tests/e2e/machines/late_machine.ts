/** Counts the watchdog's threads before and after a machine is defined. */
import process from "node:process";
import { defineMachine } from "../../../mod.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { shutDownOnSignal, startMember } from "../../../src/member/mod.ts";

const [directory = "", address = ""] = process.argv.slice(2);
const member = await startMember({
  address,
  members: [address],
  directory,
  machine: new KvMachine(),
});

let threads = 0;
const { getBuiltinModule } = process;
process.getBuiltinModule = (id: string) => {
  if (id === "node:worker_threads") threads++;
  return getBuiltinModule(id) as never;
};

shutDownOnSignal(member);
const before = threads;
defineMachine({ state: {}, commands: {} });
defineMachine({ state: {}, commands: {} });
console.log(`threads: ${before}, then ${threads}`);
process.exit(0);
