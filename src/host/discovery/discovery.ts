/**
 * Lets all hosts of a group start with the same options, without ids.
 *
 * @module
 */
import type { GroupId } from "../../core/types.ts";
import { RaftError } from "../../contracts/errors.ts";
import type { HostEngine } from "../engine/turns.ts";
import type { FirstOptions, Seeds, StartSettings } from "../options.ts";
import { GROUP_ID } from "../settings.ts";
import { joinSignals } from "../../util/aborts.ts";
import { JOIN, JOIN_REQUEST, PROBE, type Probed } from "./protocol.ts";
import {
  joinResponse,
  probeResponse,
  type RespondingMember,
} from "./responses.ts";
import { Search, type SearchOptions } from "./search.ts";

/** Dependencies of {@linkcode Discovery}. */
export interface DiscoveryOptions
  extends Pick<SearchOptions, "address" | "transport"> {
  readonly engine: HostEngine;
  /** Returns this host's member of a group, unless it has stopped. */
  readonly memberOf: (group: GroupId) => RespondingMember | undefined;
}

/** The searches of one host, and its responses to those of other hosts. */
export class Discovery {
  readonly #options: DiscoveryOptions;
  readonly #searches = new Map<GroupId, Search>();
  readonly #closing = new AbortController();

  constructor(options: DiscoveryOptions) {
    this.#options = options;
    const { engine, memberOf } = options;
    engine.requests.respond(
      PROBE,
      (data) => this.#probed(GROUP_ID.parse(data)),
    );
    engine.requests.respond(JOIN, (data, address) => {
      const { group, version } = JOIN_REQUEST.parse(data);
      engine.checkAddress(address);
      const member = memberOf(group);
      return member === undefined
        ? { reason: "the leader has stopped" }
        : joinResponse(member, { address, version });
    });
  }

  /** See {@linkcode Search.run}. Also ends when the host stops. */
  async find(
    { core, group, join, signal: given }: StartSettings,
    seeds: Seeds,
  ): Promise<FirstOptions> {
    const probeMs = 2 * core.electionTicks * this.#options.engine.tickMs;
    const { release, signal } = joinSignals(given, this.#closing.signal);
    const search = new Search({
      ...this.#options,
      group,
      join,
      probeMs,
      seeds,
      signal,
    });
    this.#searches.set(group, search);
    try {
      return await search.run();
    } finally {
      this.#searches.delete(group);
      release();
    }
  }

  /** Ends all searches. */
  close(): void {
    this.#closing.abort(
      new RaftError("stopped", "Cannot start a group: the host stopped"),
    );
  }

  #probed(group: GroupId): Probed {
    const member = this.#options.memberOf(group);
    if (member !== undefined) return probeResponse(member);
    const members = this.#searches.get(group)?.members;
    return members === undefined
      ? { type: "absent" }
      : { type: "empty", members };
  }
}
