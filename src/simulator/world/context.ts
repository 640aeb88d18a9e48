/**
 * The interfaces through which hosts, members and machines see their run and
 * group.
 *
 * @module
 */
import type { RawNode } from "../../core/raw_node.ts";
import type { RawNodeOptions } from "../../core/raft.ts";
import type { Ready, RestoredState } from "../../core/ready.ts";
import type { GroupId, MemberId } from "../../core/types.ts";
import type { MarkCounter } from "../base/marks.ts";
import type { VirtualTime } from "../base/virtual_time.ts";
import type { AnyWorkload } from "../base/workload.ts";
import type { CommandChecks } from "../checks/command_checks.ts";
import type { FeedChecks } from "../checks/feed_checks.ts";
import type { MachineChecks, WriteCounts } from "../checks/machine_checks.ts";
import type { MemberView } from "../checks/member_view.ts";
import type { Oracle } from "../checks/oracle.ts";
import type { SessionChecks } from "../checks/session_checks.ts";
import type { InternalSimOptions } from "../options/options.ts";
import type { NewDiskContent } from "../platform/disk_content.ts";
import type { SimNetwork } from "../platform/network.ts";
import type { HostNetwork, WiringParts } from "../platform/wiring.ts";
import type { Problem } from "../../contracts/problems.ts";

/**
 * Hooks for tests. A test can observe the parts of a member, or break something
 * on purpose and check that the simulator detects it.
 */
export interface SimHooks {
  /** Creates the core of a member; default: `new RawNode(options)`. */
  createCore?(options: RawNodeOptions): RawNode;
  /** Changes the stored state before the member starts with it. */
  onRestore?(id: MemberId, restored: RestoredState): RestoredState;
  /** Changes a Ready before the host processes it. */
  onReady?(id: MemberId, ready: Ready, core: RawNode): Ready;
}

/**
 * Production parts for runs with `host.realParts`. Missing parts are simulated.
 */
export interface SimParts {
  /** Creates the data of a disk. Default: a storage in memory. */
  readonly newDiskContent?: NewDiskContent | undefined;
  /**
   * Creates the network between the hosts. Default: a network without a
   * connection protocol.
   */
  readonly newNetwork?: ((parts: WiringParts) => HostNetwork) | undefined;
}

/** What all parts of a run share. */
export interface RunContext {
  readonly options: InternalSimOptions;
  readonly workload: AnyWorkload;
  readonly hooks: SimHooks;
  readonly parts: SimParts;
  readonly marks: MarkCounter;
  readonly time: VirtualTime;
  readonly network: SimNetwork;
  readonly wiring: HostNetwork;
  /** The distinct problems of the defined machines. */
  readonly problems: Map<string, Problem>;
  /** Whether the fault phase is over. */
  readonly isCalm: boolean;
  /** The nominal length of an election timeout. */
  readonly electionMs: number;
}

/** The checkers of one group, to which its members and machines report. */
export interface GroupContext {
  readonly group: GroupId;
  readonly world: RunContext;
  readonly members: readonly MemberView[];
  readonly oracle: Oracle;
  readonly machines: MachineChecks;
  readonly feed: FeedChecks;
  /** `undefined` unless the machine is from `defineMachine`. */
  readonly commands: CommandChecks | undefined;
  readonly writes: WriteCounts;
  /** `undefined` in runs without sessions. */
  readonly sessions: SessionChecks | undefined;
  /** When `dueCommands` of any machine last returned commands. */
  dueAt: number;
  /** Called after each step of a core. */
  confUsed(core: RawNode): void;
  coreStarted(id: MemberId, core: RawNode, options: RawNodeOptions): void;
  readyTaken(id: MemberId, core: RawNode, ready: Ready): void;
  diskLost(id: MemberId): void;
}
