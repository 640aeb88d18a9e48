/**
 * Restarts hosts when `bun --hot` or `next dev` reloads a program.
 *
 * Both re-evaluate modules in the same process without stopping anything, so
 * the previous host still holds the lock and the port, and runs the old state
 * machine. Shutting it down first makes a reload equivalent to a restart.
 *
 * @module
 */

/** A host, or a group that stops its host. */
interface Stoppable {
  stop(): Promise<void>;
}

/** Identifies a host across reloads. */
interface HostName {
  readonly deployment: string;
  readonly address?: string | undefined;
}

/** A host that is starting, running or stopped. */
interface Start extends HostName {
  readonly load: symbol;
  readonly started: Promise<Stoppable>;
}

/** Differs each time this module is evaluated. */
const LOAD = Symbol("load");
/** Key of the host registry in `globalThis`, which survives a reload. */
const STARTS = Symbol.for("@balsa/raft/hot-starts");

/**
 * Calls `start`. Under `bun --hot`, first stops the same host of an earlier load.
 * A host that the same load starts twice is not stopped, so that this mistake is
 * still refused. `next dev` does not reload libraries, so there every start
 * replaces the previous one.
 */
export function startReloadable<T extends Stoppable>(
  name: HostName,
  start: () => Promise<T>,
): Promise<T> {
  if (!isBunHot() && !isNextDev()) return start();
  // `start` checks the options, which may not even be an object.
  const { address, deployment } = { ...name };
  const all: readonly Start[] = Reflect.get(globalThis, STARTS) ?? [];
  const isReplaced = (other: Start) =>
    (other.load !== LOAD || isNextDev()) && other.deployment === deployment &&
    other.address === address;
  // If a stop fails, the lock of the storage still protects the data.
  const stops = all.filter(isReplaced)
    .map(async ({ started }) => await (await started).stop());
  const started = stops.length === 0
    ? start()
    : Promise.allSettled(stops).then(start);
  const own = { address, deployment, load: LOAD, started };
  Reflect.set(globalThis, STARTS, [
    ...all.filter((earlier) => !isReplaced(earlier)),
    own,
  ]);
  return started;
}

function isBunHot(): boolean {
  const flags: unknown = Reflect.get(globalThis, "process")?.execArgv;
  return Array.isArray(flags) && flags.includes("--hot");
}

function isNextDev(): boolean {
  const process = Reflect.get(globalThis, "process");
  // Check the process title first, because Deno needs permission to read the
  // environment.
  return /^next-server/.test(process?.title) &&
    process.env["NODE_ENV"] === "development";
}
