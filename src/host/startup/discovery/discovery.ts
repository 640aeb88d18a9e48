/**
 * Lets all hosts of a group start with the same options, without ids.
 *
 * @module
 */
import { parseWith } from "../../../codec/parse.ts";
import type { GroupId } from "../../../core/types.ts";
import { RaftError } from "../../../contracts/errors.ts";
import { newestConf, type StoredGroup } from "../../../contracts/storage.ts";
import type { Member } from "../../member/member.ts";
import type { FirstOptions, StartSettings } from "../../options.ts";
import { GROUP_ID } from "../../settings.ts";
import { joinSignals, unlessAborted } from "../../../util/aborts.ts";
import { isSame } from "../../../util/is_same.ts";
import { sleep } from "../../../util/timers.ts";
import { isOtherCluster, type Survey, whyStranded } from "./decision.ts";
import { JOIN, JOIN_REQUEST, PROBE, type Probed } from "./protocol.ts";
import { handleJoin, probeResponse } from "./responses.ts";
import { Search, type SearchOptions } from "./search.ts";

/** Milliseconds between the probes of a running member. */
const WATCH_MS = 2_000;

export interface DiscoveryOptions
  extends Pick<SearchOptions, "address" | "engine"> {
  /** Returns this host's member of a group, unless it has stopped. */
  readonly memberOf: (group: GroupId) => Member | undefined;
}

/** Discovers groups for this host, and answers other hosts' probes. */
export class Discovery {
  readonly #options: DiscoveryOptions;
  readonly #searches = new Map<GroupId, Search>();
  /** The probe responses of groups that are waiting in `requireOnlyCluster`. */
  readonly #recovered = new Map<GroupId, Probed>();
  readonly #closing = new AbortController();

  constructor(options: DiscoveryOptions) {
    this.#options = options;
    const { engine, memberOf } = options;
    engine.requests.respond(
      PROBE,
      (data) => this.#handleProbe(parseWith(GROUP_ID, data)),
    );
    engine.requests.respond(JOIN, (data, address) => {
      const request = parseWith(JOIN_REQUEST, data);
      engine.transport.checkAddress?.(address);
      const member = memberOf(request.group);
      return member === undefined
        ? { reason: "the leader has stopped" }
        : handleJoin(member, { ...request, address });
    });
  }

  /** See {@linkcode Search.run}. Also ends when the host stops. */
  async find(settings: StartSettings): Promise<FirstOptions> {
    const { group, signal } = settings;
    try {
      return await this.#withSearch(settings, signal, (search) => {
        this.#searches.set(group, search);
        return search.run();
      });
    } finally {
      this.#searches.delete(group);
    }
  }

  /**
   * Returns true if a stored member knows a term but has no entries, and the
   * other hosts show that it will never get any. The host then searches as if it
   * had no data.
   */
  async isStranded(
    settings: StartSettings,
    { damage, hardState: { term }, id, lastIndex, snapshot }: StoredGroup,
  ): Promise<boolean> {
    const isInDoubt = term > 0 && lastIndex === 0 && damage === undefined;
    if (settings.seeds === undefined || !isInDoubt) return false;
    const survey = await this.#withSearch(
      settings,
      settings.signal,
      (search) => search.survey(),
    );
    return whyStranded({ conf: snapshot.conf, id, term }, survey) !== undefined;
  }

  /**
   * Checks once that no other host in `members` runs a second cluster, before a
   * recovered member starts as the only voter. Such a member accepts writes
   * without asking any other.
   *
   * @param hasRun False at the first start, when no host can have joined yet.
   * @throws {RaftError} `identityMismatch` if a host belongs to a second cluster.
   */
  async requireOnlyCluster(
    settings: StartSettings,
    stored: StoredGroup,
    hasRun: boolean,
  ): Promise<void> {
    const { group, members, seeds = members, signal } = settings;
    const { addresses, clusterId, removed, version } = newestConf(stored).conf;
    // Two members that start at the same time must find each other too.
    this.#recovered.set(group, {
      type: "member",
      clusterId,
      term: stored.hardState.term,
      isLeader: false,
      hasCommitted: true,
      version,
      members: addresses,
      removed,
    });
    const { findings } = await this.#withSearch(
      { ...settings, seeds },
      signal,
      (search) => search.survey(),
    ).finally(() => this.#recovered.delete(group));
    const own = { address: this.#options.address, clusterId, id: stored.id };
    const other = findings.find((found) =>
      found.type === "member" &&
      (!hasRun || isOtherCluster(found, own))
    );
    if (other !== undefined) throw secondClusterError(group, other.address);
  }

  /**
   * Asks the other hosts until a member has its first entry, and stops the member
   * if it will never get one. A member cannot change its id or its initial
   * members, so only the next start can search again.
   */
  watch<C, R, Q, A>(settings: StartSettings, member: Member<C, R, Q, A>): void {
    const { core } = member;
    if (settings.seeds === undefined || core.lastIndex > 0) return;
    this.#poll(settings, member, () => core.lastIndex === 0, (survey) => {
      const reason = whyStranded(core, survey);
      return reason === undefined ? undefined : new RaftError(
        "stranded",
        `Cannot continue as member ${member.id}: ${reason}. Restart it to rediscover its group`,
      );
    });
  }

  /**
   * Stops a recovered member if, while it is the only voter, another host turns out
   * to lead a second cluster. That host was unreachable when the member started.
   */
  watchForOtherCluster<C, R, Q, A>(
    settings: StartSettings,
    member: Member<C, R, Q, A>,
  ): void {
    const { group, members, seeds = members } = settings;
    if (seeds === undefined) return;
    const { core, id } = member;
    // A forced member becomes the only voter by applying the log that it started with.
    const { lastIndex } = core;
    const isAlone = () =>
      core.appliedIndex < lastIndex || isSame(core.conf.voters, [id]);
    this.#poll({ ...settings, seeds }, member, isAlone, ({ findings }) => {
      const own = {
        address: this.#options.address,
        clusterId: core.conf.clusterId,
        id,
      };
      const other = findings.find((found) =>
        found.type === "member" && found.isLeader && isOtherCluster(found, own)
      );
      return other && secondClusterError(group, other.address);
    });
  }

  /** Surveys the other hosts as long as `isNeeded`, and fails the member on an error. */
  #poll<C, R, Q, A>(
    settings: StartSettings,
    member: Member<C, R, Q, A>,
    isNeeded: () => boolean,
    findError: (survey: Survey) => RaftError | undefined,
  ): void {
    const { clock, tasks } = this.#options.engine;
    const ending = new AbortController();
    member.ended.then(() => ending.abort());
    const polling = this.#withSearch(
      settings,
      ending.signal,
      async (search, signal) => {
        for (;;) {
          await sleep(WATCH_MS, { clock, signal });
          if (signal.aborted || !isNeeded()) return;
          const error = findError(await search.survey());
          if (error !== undefined && isNeeded()) throw error;
        }
      },
    );
    tasks.start(polling, (error) => {
      if (member.phase === "running") member.fail(error);
    });
  }

  /** Ends all searches. */
  close(): void {
    this.#closing.abort(
      new RaftError("stopped", "Cannot start a group: the host stopped"),
    );
  }

  /**
   * Runs `work` with a search that is aborted by `until` or by host shutdown.
   */
  async #withSearch<T>(
    { core, group, join, mustStayAlone, seeds = [] }: StartSettings,
    until: AbortSignal | undefined,
    work: (search: Search, signal: AbortSignal) => Promise<T>,
  ): Promise<T> {
    const probeMs = 2 * core.electionTicks * this.#options.engine.tickMs;
    const { release, signal } = joinSignals(until, this.#closing.signal);
    const options = {
      ...this.#options,
      group,
      join,
      mustStayAlone,
      probeMs,
      seeds,
      signal,
    };
    try {
      return await unlessAborted(work(new Search(options), signal), signal);
    } finally {
      release();
    }
  }

  #handleProbe(group: GroupId): Probed {
    const member = this.#options.memberOf(group);
    if (member !== undefined) return probeResponse(member);
    const recovered = this.#recovered.get(group);
    if (recovered !== undefined) return recovered;
    const members = this.#searches.get(group)?.members;
    return members === undefined
      ? { type: "absent" }
      : { type: "empty", members };
  }
}

function secondClusterError(group: GroupId, address: string): RaftError {
  return new RaftError(
    "identityMismatch",
    `Cannot run group ${group} on recovered data: "${address}" has a second cluster with the same deployment name (split brain). Both clusters may have accepted writes. Choose one to keep. On the servers of the other cluster, move the data aside and join`,
  );
}
