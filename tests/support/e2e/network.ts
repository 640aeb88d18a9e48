/**
 * Puts members into network namespaces of their own and drops packets between
 * them. Connections are not reset, so members only notice missing packets.
 *
 * The test itself runs in a sandbox: a network and mount namespace that has a
 * bridge between the members. The kernel removes the namespaces, their devices
 * and their mounts when the last process in them ends, even if it is killed.
 *
 * @module
 */
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { once } from "node:events";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { NEW_SANDBOX } from "../requires.ts";

/** Packets that a link loses in one direction. */
export interface Loss {
  readonly from: number;
  readonly to: number;
  /** Loss rate, from 0 to 1. */
  readonly share: number;
  /** Spares the packets up to this size. No ICMP message reports the others. */
  readonly mtu?: number;
  /** Spares the packets that neither come from nor go to one of these ports. */
  readonly ports?: readonly number[];
}

/** An established TCP connection, as the member that has dialled it sees it. */
export interface Connection {
  readonly localPort: number;
  readonly sentBytes: number;
}

/** Set in the environment of processes in the sandbox. */
const SANDBOX_VARIABLE = "CHAOS_SANDBOX";
/** The first three bytes of all addresses. The last byte is the member's id. */
const SUBNET = "10.87.0";
/** The address of the test, whose clients connect to all members. */
export const TEST_ADDRESS = `${SUBNET}.254`;
/**
 * Limits a device to packets of Ethernet's size. With segmentation offload, the
 * kernel would deliver or drop up to 64 KiB as one packet, whatever the MTU.
 */
const ETHERNET = "mtu 1500 gso_max_segs 1";
const ETHERNET_HEADER_BYTES = 14;
/** Average time that a delayed packet takes from one member to another. */
export const DELAY_MS = 50;
/** Maximum deviation from the average. */
const JITTER_MS = 20;

/** True if this process runs in a sandbox. */
export const isSandboxed: boolean = process.env[SANDBOX_VARIABLE] !== undefined;

/** Runs this runtime with other arguments in a sandbox. Returns its code. */
export async function runInSandbox(args: readonly string[]): Promise<number> {
  const child = spawn("unshare", [...NEW_SANDBOX, process.execPath, ...args], {
    // The sandbox has no network, so programs must not use a proxy, and npm
    // must use the packages in its cache.
    env: {
      ...process.env,
      npm_config_prefer_offline: "true",
      [SANDBOX_VARIABLE]: "1",
      no_proxy: "*",
      NO_PROXY: "*",
    },
    // The program in the sandbox ends when its standard input ends.
    stdio: ["pipe", "inherit", "inherit"],
  });
  for (const signal of ["SIGINT", "SIGTERM"] as const) {
    process.on(signal, () => child.kill(signal));
  }
  const [code] = await once(child, "exit");
  return typeof code === "number" ? code : 1;
}

/** The network of the members. Only works in a sandbox. */
export class Network {
  /** A process in each member's namespace, which keeps the namespace alive. */
  readonly #holders: readonly ChildProcess[];
  /** The current filter of each link, as an argument of `tc filter`. */
  readonly #filters = new Map<string, string>();
  /** The processes that delay packets. None if the kernel can do that. */
  #wires: readonly ChildProcess[] = [];

  private constructor(holders: readonly ChildProcess[]) {
    this.#holders = holders;
  }

  /**
   * Creates the namespaces of members 1 to `size` and connects them.
   *
   * @throws {Error} If the system does not permit this.
   */
  static async create(size: number): Promise<Network> {
    run(
      "ip",
      ["-batch", "-"],
      [
        "link set lo up",
        "link add name members type bridge",
        `address add ${TEST_ADDRESS}/24 dev members`,
        `link set members ${ETHERNET} up`,
      ],
    );
    const holders: ChildProcess[] = [];
    for (let id = 1; id <= size; id++) holders.push(await addMember(id));
    const network = new Network(holders);
    for (let to = 1; to <= size; to++) addFilters(to);
    network.heal();
    return network;
  }

  /** The address of a member, without a port. */
  host(id: number): string {
    return `${SUBNET}.${id}`;
  }

  /** The start of a command that runs in a member's namespace. */
  enter(id: number): readonly string[] {
    return ["nsenter", `--net=/proc/${this.#holders[id - 1]?.pid}/ns/net`];
  }

  /** Drops packets on these links. All other links lose nothing. */
  lose(losses: readonly Loss[]): void {
    const ids = this.#holders.map((_, at) => at + 1);
    const commands: string[] = [];
    for (const to of ids) {
      for (const from of ids) {
        if (from === to) continue;
        const loss = losses.find((one) => one.from === from && one.to === to);
        const link = `dev member${to} parent 1: prio ${from} handle 1`;
        const program = dropProgram(this.host(from), loss ?? { share: 0 });
        if (this.#filters.get(link) === program) continue;
        this.#filters.set(link, program);
        commands.push(
          `filter replace ${link} bpf bytecode "${program}" flowid 1:1`,
        );
      }
    }
    run("tc", ["-batch", "-"], commands);
  }

  /** Stops dropping packets. */
  heal(): void {
    this.lose([]);
  }

  /** Returns the connections from a member to `address`, which has a port. */
  connections(from: number, address: string): Connection[] {
    const [command = "", ...args] = this.enter(from);
    const query = ["ss", "-tinHO", "state", "established", "dst", address];
    const lines = run(command, [...args, ...query]).split("\n");
    return lines.filter((line) => line !== "").map((line) => ({
      localPort: Number(/:(\d+) /.exec(line)?.[1]),
      sentBytes: Number(/bytes_sent:(\d+)/.exec(line)?.[1] ?? 0),
    }));
  }

  /** Falls back to wirefilter if the kernel has no netem module. */
  async prepareDelay(): Promise<void> {
    try {
      this.delay(true);
      this.delay(false);
    } catch {
      this.#wires = await addWires(this.#holders.length);
    }
  }

  /**
   * Starts or stops delaying all packets between members. Call
   * {@linkcode prepareDelay} first.
   */
  delay(isSlow: boolean): void {
    const ids = this.#holders.map((_, at) => at + 1);
    if (this.#wires.length > 0) {
      const members = ids.map((id) =>
        `link set member${id} master ${isSlow ? `wire${id}` : "members"}`
      );
      // The switch caches each member's port for three seconds, and would
      // misroute packets after seeing a member through the bridge. Connect the
      // bridge only while no member is attached to it.
      const bridge = `link set slow ${isSlow ? "master members" : "nomaster"}`;
      run(
        "ip",
        ["-batch", "-"],
        isSlow ? [...members, bridge] : [bridge, ...members],
      );
      return;
    }
    const change = isSlow
      ? `add dev eth0 root netem delay ${DELAY_MS}ms ${JITTER_MS}ms`
      : "del dev eth0 root";
    for (const id of ids) {
      const [command = "", ...args] = this.enter(id);
      run(command, [...args, "tc", "qdisc", ...change.split(" ")]);
    }
  }

  /** Ends the processes of the network. */
  close(): void {
    for (const { stdin } of [...this.#holders, ...this.#wires]) stdin?.end();
  }
}

/** Creates the namespace of a member and connects it to the bridge. */
async function addMember(id: number): Promise<ChildProcess> {
  // `cat` ends with this process, because its standard input ends.
  const holder = spawn("unshare", ["--net", "sh", "-c", "echo; exec cat"], {
    stdio: ["pipe", "pipe", "inherit"],
  });
  await once(holder.stdout, "data");
  const device = `member${id}`;
  run(
    "ip",
    ["-batch", "-"],
    [
      `link add ${device} type veth peer name eth0 netns ${holder.pid}`,
      `link set ${device} ${ETHERNET} master members up`,
    ],
  );
  run(
    "nsenter",
    [`--net=/proc/${holder.pid}/ns/net`, "ip", "-batch", "-"],
    [
      "link set lo up",
      `address add ${SUBNET}.${id}/24 dev eth0`,
      `link set eth0 ${ETHERNET} up`,
    ],
  );
  return holder;
}

/**
 * Creates a slow network next to the fast one. Each member has a bridge in it,
 * and a `wirefilter` that delays packets between this bridge and a switch. The
 * device `slow` connects the switch with the test.
 */
async function addWires(size: number): Promise<ChildProcess[]> {
  const ids = Array.from({ length: size }, (_, at) => at + 1);
  run(
    "ip",
    ["-batch", "-"],
    [
      "tuntap add name slow mode tap",
      "link set slow up",
      ...ids.flatMap((id) => [
        `link add name wire${id} type bridge`,
        `link set wire${id} up`,
        `tuntap add name slow${id} mode tap`,
        `link set slow${id} master wire${id} up`,
      ]),
    ],
  );
  const socket = join(tmpdir(), `balsa-switch-${process.pid}`);
  // These processes end with this process, because their standard input ends.
  const hub = spawn("vde_switch", ["--sock", socket, "--tap", "slow"], {
    stdio: ["pipe", "pipe", "ignore"],
  });
  // The switch responds as soon as it is ready.
  hub.stdin.write("help\n");
  await once(hub.stdout, "readable");
  // A packet from one member to another passes two wires.
  const delay = `${DELAY_MS / 2}+${JITTER_MS / 2}`;
  const filters = ids.map((id) =>
    spawn("wirefilter", ["-v", `${socket}:tap://slow${id}`, "-d", delay], {
      stdio: ["pipe", "ignore", "ignore"],
    })
  );
  return [hub, ...filters];
}

/**
 * Creates a queue that drops all of its packets, on the way to a member. The
 * filters choose the packets for this queue. All other packets bypass it.
 */
function addFilters(to: number): void {
  run(
    "tc",
    ["-batch", "-"],
    [
      `qdisc add dev member${to} root handle 1: htb`,
      `class add dev member${to} parent 1: classid 1:1 htb rate 1gbit`,
      `qdisc add dev member${to} parent 1:1 pfifo limit 0`,
    ],
  );
}

/**
 * Returns a BPF program that selects the lost packets from an address. Each
 * instruction has an operation, two jump distances and an operand.
 */
function dropProgram(
  address: string,
  { mtu, ports, share }: Omit<Loss, "from" | "to">,
): string {
  const source = address.split(".").reduce((sum, part) => sum * 256 + +part, 0);
  const spare = "6 0 0 0";
  const program = [
    "32 0 0 26", // load the sender's address
    `21 1 0 ${source}`, // skip a line if it is this address
    spare,
  ];
  if (mtu !== undefined) {
    program.push(
      "128 0 0 0", // load the length of the frame
      `37 1 0 ${mtu + ETHERNET_HEADER_BYTES}`, // skip a line if it is greater
      spare,
    );
  }
  if (ports !== undefined) {
    // Load the source port, then the destination port. A match skips the rest.
    const tests = [34, 36].flatMap((offset) => [
      () => `40 0 0 ${offset}`,
      ...ports.map((port) => (rest: number) => `21 ${rest} 0 ${port}`),
    ]);
    program.push(...tests.map((test, at) => test(tests.length - at)), spare);
  }
  program.push(
    "32 0 0 4294963256", // load a random number
    `37 1 0 ${Math.round(share * 0xffff_ffff)}`, // skip a line if it is greater
    "6 0 0 4294967295", // select the packet
    spare,
  );
  return `${program.length},${program.join(",")}`;
}

/** Returns the output of the command. */
function run(
  command: string,
  args: readonly string[],
  input: readonly string[] = [],
): string {
  const done = spawnSync(command, args, { input: input.join("\n") });
  if (done.status === 0) return `${done.stdout}`;
  const problem = done.error?.message ?? `${done.stderr}`.trim();
  throw new Error(`Cannot configure the network: ${command}: ${problem}`);
}
