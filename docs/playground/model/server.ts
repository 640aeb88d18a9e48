/**
 * One real `RaftHost`, with a disk that survives its crashes.
 *
 * @module
 */
import {
  type Clock,
  RaftError,
  type RaftGroup,
  RaftHost,
  type Transport,
} from "../../../mod.ts";
import type { RawNode } from "../../../src/core/raw_node.ts";
import { LocalGroup } from "../../../src/host/local_group.ts";
import { GUARDED_BOOTSTRAP } from "../../../src/host/initial_members.ts";
import { MemoryStorage } from "../../../storage/memory.ts";
import type { LogEntry, MemberFrame } from "./frame.ts";
import { labelOf, Registers } from "./registers.ts";
import type { Setup } from "./script.ts";

export type Group = RaftGroup<string, null, void, string>;

const GROUP = 1;
const REQUEST_TIMEOUT_MS = 2_000;
/** A heartbeat on every tick would crowd out the other messages. */
const HEARTBEAT_TICKS = 3;
/** Half the default, because a visitor watches the timers in slow motion. */
const ELECTION_TICKS = 10;
const RULES = {
  balsa: {},
  // With a limit of 0 bytes, each append carries a single entry.
  paper: { preVote: false, checkQuorum: false, maxAppendBytes: 0 },
};

export function addressOf(id: number): string {
  return `s${id}:1`;
}

/** Messages carry a hash of this id, and a link must replay them exactly. */
function withStorageId(
  storage: MemoryStorage,
  storageId: string,
): MemoryStorage {
  const open = storage.open.bind(storage);
  storage.open = async (identity) => ({ ...await open(identity), storageId });
  return storage;
}

export class Server {
  readonly #setup: Setup;
  #storage = new MemoryStorage();
  #machine = new Registers();
  #process: { host: RaftHost; group: Group; transport: Transport } | undefined;
  #frame: MemberFrame;

  constructor(id: number, setup: Setup) {
    this.#setup = setup;
    this.#frame = {
      id,
      role: "crashed",
      term: 0,
      vote: null,
      commitIndex: 0,
      log: [],
      state: "",
      timeLeft: 0,
      matched: {},
    };
  }

  /** `undefined` while the server is down. */
  get group(): Group | undefined {
    return this.#process?.group;
  }

  /** The public API hides votes and timers, and cannot force an election. */
  get #internals() {
    return this.group && LocalGroup.memberOf(this.group);
  }

  async start(clock: Clock, transport: Transport): Promise<void> {
    if (this.#process !== undefined) return;
    const { id } = this.#frame;
    const { size, rules } = this.#setup;
    const members = Array.from({ length: size }, (_, at) => addressOf(at + 1));
    this.#machine = new Registers();
    const host = await RaftHost.start({
      deployment: "playground",
      address: addressOf(id),
      storage: withStorageId(this.#storage, `disk-${id}`),
      transport,
      clock,
      log: false,
    });
    const group = await host.startGroup({
      group: GROUP,
      id,
      ...(id <= size ? { members } : { join: true }),
      // No server loses its disk, so a group of one may grow.
      ...GUARDED_BOOTSTRAP,
      machine: this.#machine,
      limits: { timeoutMs: REQUEST_TIMEOUT_MS },
      tuning: {
        electionTicks: ELECTION_TICKS,
        heartbeatTicks: HEARTBEAT_TICKS,
        ...RULES[rules],
      },
    });
    this.#process = { host, group, transport };
  }

  /** Stops as in a power loss, without handing over the leadership. */
  async crash(): Promise<void> {
    if (this.#process === undefined) return;
    const { host, transport } = this.#process;
    await transport.close();
    this.#storage = this.#storage.crash();
    this.#internals?.fail(new RaftError("stopped", "The member has crashed"));
    this.#process = undefined;
    await host.stop();
  }

  /** Acts as if the election timeout had expired. */
  campaign(): void {
    this.#internals?.core.campaign();
    this.#internals?.context.wake();
  }

  async capture(): Promise<MemberFrame> {
    const core = this.#internals?.core;
    if (core === undefined) return { ...this.#frame, role: "crashed" };
    const { id, term, vote, commitIndex, progress } = core.status();
    return this.#frame = {
      id,
      role: roleOf(core),
      term,
      vote,
      commitIndex,
      log: await this.#readLog(core),
      state: this.#machine.query(),
      timeLeft: timeLeftOf(core),
      matched: Object.fromEntries(progress.map((it) => [it.id, it.matchIndex])),
    };
  }

  async #readLog(core: RawNode): Promise<readonly LogEntry[]> {
    const { log } = this.#frame;
    const through = core.stableIndex;
    // Logs that end with the same index and term are equal, so frames share them.
    const isSame = log.length === through &&
      (through === 0 || log.at(-1)?.term === core.termAt(through));
    if (isSame) return log;
    const range = { group: GROUP, from: 1, through, maxBytes: Infinity };
    return (await this.#storage.read(range)).map((entry) => (
      { index: entry.index, term: entry.term, label: labelOf(entry) }
    ));
  }
}

function roleOf({ id, role, conf }: RawNode): MemberFrame["role"] {
  if (conf.voters.includes(id)) return role;
  return conf.learners.includes(id) ? "learner" : "joining";
}

/** The remaining fraction of the election timeout, from 0 to 1. */
function timeLeftOf(core: RawNode): number {
  if (core.role === "leader" || !core.conf.voters.includes(core.id)) return 0;
  const { elapsed, timeout } = core.electionTimer;
  return Math.max(0, 1 - elapsed / timeout);
}
