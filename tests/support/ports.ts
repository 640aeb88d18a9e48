/** Free ports for tests that run at the same time. */
import { createServer } from "node:net";

/**
 * Options for hosts that must connect at the first attempt. The machine can pause
 * for two seconds, which is the default time limit.
 */
export const LONG_TIMEOUT = { tuning: { dialTimeoutMs: 5_000 } } as const;

/**
 * The lowest and the highest port for members. The operating system does not
 * assign ports in this range automatically. The range starts above port 10080
 * because `fetch` refuses that port.
 */
const LOWEST_PORT = 11_000;
const HIGHEST_PORT = 30_000;
/** Number of ports that a test process reserves at a time. */
const BLOCK_SIZE = 1_000;

let nextPort = 0;
let endOfBlock = 0;

/**
 * Returns free ports outside of the range that the system assigns
 * automatically. Otherwise the system could assign the port of a stopped member
 * to another process. It could even assign the port to a peer that tries to
 * connect to the stopped member. The peer would then be connected to itself.
 *
 * No port is returned twice, and no other test process gets the same ports.
 */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  while (ports.length < count) {
    if (nextPort === endOfBlock) {
      nextPort = await reserveBlock();
      endOfBlock = nextPort + BLOCK_SIZE - 1;
    }
    const port = nextPort++;
    if (await isPortFree(port)) ports.push(port);
  }
  return ports;
}

/** Returns an address on this machine with a free port. */
export async function freeAddress(): Promise<string> {
  const [port] = await freePorts(1);
  return `127.0.0.1:${port}`;
}

/**
 * Reserves a block of ports until this process ends, by listening on the first
 * one. Returns the second one.
 */
async function reserveBlock(): Promise<number> {
  const blocks = (HIGHEST_PORT - LOWEST_PORT) / BLOCK_SIZE;
  for (;;) {
    const first = LOWEST_PORT + BLOCK_SIZE * Math.floor(Math.random() * blocks);
    const guard = createServer();
    const isReserved = await new Promise<boolean>((resolve) => {
      guard.once("error", () => resolve(false));
      guard.listen(first, "127.0.0.1", () => resolve(true));
    });
    if (!isReserved) continue;
    guard.unref();
    return first + 1;
  }
}

/** Returns true if no process listens on a local port. */
export function isPortFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => {
      server.close(() => resolve(true));
    });
  });
}

/** Returns the first port of a range of `count` free ports. */
export async function freeRange(count: number): Promise<number> {
  for (;;) {
    const [first = 0, ...others] = await freePorts(count);
    if (others.every((port, at) => port === first + at + 1)) return first;
  }
}

/** Occupies a port until the returned function is called. */
export function occupy(port: number): Promise<() => Promise<void>> {
  return new Promise((resolve, reject) => {
    const server = createServer();
    server.once("error", reject);
    server.listen(port, "127.0.0.1", () => {
      resolve(() => new Promise((done) => server.close(() => done())));
    });
  });
}
