/**
 * Runs the job queue with three members on this host. Their data is in
 * ./queue-data. `deno task queue` starts all of them in one process, and
 * `deno task queue 2` starts only member 2.
 *
 * ```sh
 * curl -N 127.0.0.1:8021/events &
 * curl 127.0.0.1:8022/claims --json '{"waitMs": 60000, "visibilityMs": 5000}' &
 * curl 127.0.0.1:8023/jobs --json '{"body": "resize cat.png"}'
 * ```
 *
 * @module
 */
import {
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { appFor } from "./app.ts";
import { newQueue } from "./machine.ts";

const members = ["127.0.0.1:7021", "127.0.0.1:7022", "127.0.0.1:7023"];
const httpPorts = [8021, 8022, 8023];

/** Returns the exit code. */
async function serve(id: number): Promise<number> {
  const queue = await startMember({
    id,
    members,
    directory: `queue-data/${id}`,
    machine: newQueue(),
  }).catch(exitWithError);
  const port = Number(httpPorts[id - 1]);
  const server = Deno.serve(
    { hostname: "127.0.0.1", port },
    appFor(queue).fetch,
  );
  // The other members in this process may need more time, so do not exit yet.
  return await shutDownOnSignal(queue, {
    close: () => server.shutdown(),
    exit: false,
  });
}

const ids = Deno.args.length > 0 ? Deno.args.map(Number) : [1, 2, 3];
Deno.exit(Math.max(...await Promise.all(ids.map(serve))));
