/**
 * Starts a member: finds out who it is, checks and loads its data, and runs it.
 *
 * @module
 */
import { deriveHistoryId } from "../../codec/history_id.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { ExtendedMachine } from "../../contracts/state_machine.ts";
import { newestConf, type StoredGroup } from "../../contracts/storage.ts";
import { RawNode, type RawNodeOptions } from "../../core/raw_node.ts";
import type { GroupId } from "../../core/types.ts";
import { MachineRunner } from "../../rsm/machine_runner.ts";
import { hasRunSinceRecovery } from "../../rsm/restore_group.ts";
import { uniqueInteger } from "../../util/random.ts";
import type { HostEngine } from "../engine/host_engine.ts";
import type { HostGroups } from "../host_groups.ts";
import { LocalGroup, type LocalGroupOptions } from "../local_group.ts";
import { Member, type MemberInit } from "../member/member.ts";
import { closeMachine } from "../member/shutdown.ts";
import { absentMachine, assertNeedsNoMachine } from "../membership/witness.ts";
import type { GroupSettings, StartSettings } from "../options.ts";
import { memberEventLog } from "../reports/event_log.ts";
import type { HostSettings } from "../settings.ts";
import { restoreMachine } from "../snapshots/snapshots.ts";
import type { Discovery } from "./discovery/discovery.ts";
import {
  checkMachineIndex,
  checkMove,
  checkOwner,
  firstState,
  identify,
  isSuperseded,
  locateMembers,
  withUncommitted,
} from "./first_start.ts";

/** Lets the simulator replace parts of a member. */
export interface MemberSeams {
  /**
   * Creates the core of a member.
   *
   * @param wake Asks the host to process the core's output.
   */
  newNode(group: GroupId, options: RawNodeOptions, wake: () => void): RawNode;
  /** Creates the runner of a state machine. */
  newRunner<C, R, Q, A>(
    machine: ExtendedMachine<C, R, Q, A, unknown>,
  ): MachineRunner<C, R, Q, A>;
}

/** What a start borrows from its host. */
export interface StartingHost {
  readonly address: string;
  readonly options: Pick<HostSettings, "address" | "deployment" | "recovery">;
  readonly engine: HostEngine;
  readonly groups: HostGroups;
  readonly discovery: Discovery;
  readonly seams: MemberSeams | undefined;
}

/** See `RaftHost.startGroup`. A failed start closes the machine. */
export async function startGroup<C, R, Q, A, E>(
  host: StartingHost,
  given: StartSettings,
  givenMachine: ExtendedMachine<C, R, Q, A, E> | undefined,
  handleOptions: LocalGroupOptions,
): Promise<LocalGroup<C, R, Q, A, E>> {
  const { address, discovery, engine, groups, options } = host;
  const { clock, limits: { memory }, storage, storageId, tickMs } = engine;
  const { tombstones } = groups;
  const { moved } = options.recovery;
  const hasMachine = givenMachine !== undefined;
  const machine = givenMachine ?? absentMachine();
  const runner = host.seams?.newRunner(machine) ?? new MachineRunner(machine);
  const release = await groups.reserve("start", given.group, runner);
  try {
    const kept = await groups.find(given.group);
    const isStranded = kept && await discovery.isStranded(given, kept);
    const old = isStranded ? undefined : kept;
    if (old !== undefined && moved) checkMove(given, old);
    const id = identify(given, old, address);
    const settings: GroupSettings = id !== undefined
      ? { ...given, id }
      : { ...given, ...await discovery.find(given) };
    // After a move, a member that has joined needs the new addresses too.
    const first = moved && settings.join
      ? { ...settings, members: undefined }
      : settings;
    const found = old && isSuperseded(old, first) ? undefined : old;
    const initial = found ?? bootstrap(host, first);
    checkOwner(settings, initial, { address, storageId, moved });
    if (!hasMachine) {
      assertNeedsNoMachine({ ...newestConf(initial), id: settings.id });
      // From now on, calls are refused, even before the member knows its role.
      runner.skipTo(0);
    }
    if (found && runner.internals.quota) memory.beginLoading(runner);
    const divergence = await tombstones.loadDivergence(settings, !found);
    const stored = await withUncommitted(storage, initial);
    await runner.open();
    checkMachineIndex(machine, initial);
    const restored = await restoreMachine(runner, storage, stored, clock);
    await tombstones.recordRelease();
    const earlierLease = await tombstones.loadLease(settings, tickMs);
    const isAlone = found && await checkRecovered(host, given, found);
    const parts = { hasMachine, stored, runner, restored, divergence };
    const member = createMember(host, settings, { ...parts, earlierLease });
    // Create the data last: a failed start must leave no group behind.
    if (found === undefined) {
      await groups.create(stored);
      if (groups.isStopping) await storage.destroyGroup(stored.group);
    }
    const local = new LocalGroup<C, R, Q, A, E>(member, handleOptions);
    groups.run(member, local);
    engine.metrics?.add(local);
    member.context.announcer.events.observer = memberEventLog(member.problems);
    discovery.watch(given, member);
    if (isAlone) discovery.watchForOtherCluster(given, member);
    return local;
  } catch (error) {
    memory.endLoading(runner);
    // Do not mask the original error.
    await closeMachine(runner, clock).catch(() => {});
    throw error;
  } finally {
    release();
  }
}

/**
 * Refuses data from a recovery that ran on the wrong server, or on two. Returns
 * true for a recovered member that is the only voter.
 */
async function checkRecovered(
  host: StartingHost,
  settings: StartSettings,
  stored: StoredGroup,
): Promise<boolean> {
  const { isRecovered } = host.groups.tombstones;
  // A recovery never writes an empty group, so an empty one was added later.
  if (!isRecovered || stored.lastIndex === 0) return false;
  const hasRun = await hasRunSinceRecovery(host.engine.storage, stored);
  const { address = host.address } = host.options;
  if (!hasRun && address !== host.address) {
    throw new RaftError(
      "identityMismatch",
      `Cannot start group ${stored.group}: its data was restored for the member at "${host.address}", but \`address\` is "${address}". Move the data aside, and restore it with this server's address`,
    );
  }
  const { voters } = newestConf(stored).conf;
  // The entries that make a forced member a voter are applied at its first start.
  const isOnlyVoter = voters.includes(stored.id)
    ? voters.length === 1
    : !hasRun;
  if (!isOnlyVoter) return false;
  await host.discovery.requireOnlyCluster(settings, stored, hasRun);
  return true;
}

/** Returns the initial state of a new group. Writes nothing. */
function bootstrap(host: StartingHost, settings: GroupSettings): StoredGroup {
  const { group, id } = settings;
  const { deployment } = host.options;
  const serial = uniqueInteger(() => host.engine.clock.random());
  const state = firstState(settings, { deployment, group, serial });
  if (host.groups.tombstones.has(group, id)) {
    throw new RaftError(
      "removedMember",
      `Cannot start group ${group} as member ${id}: this member was destroyed on this host. Use a new member id`,
    );
  }
  return state;
}

function createMember<C, R, Q, A>(
  host: StartingHost,
  settings: GroupSettings,
  { stored, ...parts }:
    & Pick<
      MemberInit<C, R, Q, A>,
      "hasMachine" | "restored" | "runner" | "divergence" | "earlierLease"
    >
    & { readonly stored: StoredGroup },
): Member<C, R, Q, A> {
  const { address, engine, groups, options, seams } = host;
  const members = options.recovery.moved ? settings.members : undefined;
  const coreOptions = {
    id: settings.id,
    config: settings.core,
    restored: {
      ...stored,
      appliedIndex: parts.runner.appliedIndex,
      grantedTicks: parts.earlierLease?.ticks,
    },
    random: () => engine.clock.random(),
    host: engine.ticks,
    historyId: deriveHistoryId(engine.storageId, [
      settings.group,
      settings.id,
      engine.clock.wallNow(),
    ]),
  };
  const wake = () => engine.turns.wake(member);
  const core = seams?.newNode(settings.group, coreOptions, wake) ??
    new RawNode(coreOptions);
  const member: Member<C, R, Q, A> = new Member({
    ...parts,
    engine,
    settings,
    core,
    memberLocations: locateMembers(stored, { address, members }),
    receivedRequests: groups.receivedRequestsOf(settings.group),
  });
  return member;
}
