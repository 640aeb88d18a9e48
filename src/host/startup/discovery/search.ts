/**
 * Lets a host that has neither data nor an id bootstrap a new group with the other
 * hosts, or join the group that they have.
 *
 * @module
 */
import { parseWith } from "../../../codec/parse.ts";
import type { GroupId } from "../../../core/types.ts";
import { MAX_MEMBERS } from "../../../core/validate_change.ts";
import { messageOf } from "../../../contracts/errors.ts";
import { unlessAborted } from "../../../util/aborts.ts";
import { noop } from "../../../util/tasks.ts";
import { sleep } from "../../../util/timers.ts";
import { countOf } from "../../../util/wording.ts";
import type { HostEngine } from "../../engine/host_engine.ts";
import {
  numberedByAddress,
  SELF_LISTED,
  witnessesIn,
} from "../../initial_members.ts";
import type { FirstOptions, InitialMember, Seeds } from "../../options.ts";
import {
  decideToBootstrap,
  decideToJoin,
  type Decision,
  type Finding,
  type FoundMember,
  type Survey,
} from "./decision.ts";
import { JOIN, JOIN_RESPONSE, PROBE, PROBED } from "./protocol.ts";

/** Milliseconds between the first rounds of probes. */
const FIRST_PAUSE_MS = 100;
/** Cap of the exponential backoff. */
const LONGEST_PAUSE_MS = 1_000;

export interface SearchOptions {
  readonly engine: HostEngine;
  /** The address of this host. */
  readonly address: string;
  readonly group: GroupId;
  readonly seeds: Seeds;
  /** True if this host must not bootstrap. */
  readonly join: boolean;
  /** True if this host must not join. */
  readonly mustStayAlone: boolean;
  /** Timeout of a probe. The leader gets three times as long to add a member. */
  readonly probeMs: number;
  readonly signal: AbortSignal;
}

/** The search of one host for one group. */
export class Search {
  /**
   * The initial members with which this host would bootstrap. Empty if it would
   * not.
   */
  members: readonly InitialMember[] = [];
  readonly #options: SearchOptions;
  /**
   * The addresses in the newest configuration that a host has reported, or
   * `undefined` if no group is known. They lead to a leader that is not among the
   * seeds.
   */
  #known: readonly string[] | undefined;
  /** Whether a host has reported a committed entry. */
  #hasCommitted = false;

  constructor(options: SearchOptions) {
    this.#options = options;
  }

  /**
   * Asks the other hosts until this host has an id. The host reports why it
   * waits in the meantime.
   *
   * @throws The signal's reason, or the storage's error.
   */
  async run(): Promise<FirstOptions> {
    const { engine, group, signal } = this.#options;
    try {
      for (let pauseMs = FIRST_PAUSE_MS;; pauseMs *= 2) {
        const place = await unlessAborted(this.#round(), signal);
        if (engine.failure !== null) throw engine.failure;
        if (typeof place !== "string") return place;
        engine.events.reportWaiting({ group, reason: place });
        pauseMs = Math.min(pauseMs, LONGEST_PAUSE_MS);
        await sleep(pauseMs, { clock: engine.clock, signal });
      }
    } finally {
      engine.events.endWaiting(group);
    }
  }

  /** Asks the other hosts once. `obstacle` says why this host cannot bootstrap. */
  async survey(): Promise<Survey & { readonly obstacle: string | undefined }> {
    const { addresses, obstacle } = await this.#lookUp();
    const mayBootstrap = obstacle === undefined && this.#known === undefined;
    const members = mayBootstrap
      ? numberedByAddress(
        addresses.map((address) => ({ address, role: this.#roleAt(address) })),
      )
      : [];
    this.members = members;
    const others = new Set([...addresses, ...this.#known ?? []]);
    others.delete(this.#options.address);
    const findings = await Promise.all(
      [...others].map((address) => this.#probe(address)),
    );
    return { findings, members, obstacle };
  }

  /**
   * Returns this host's id and initial members, or the reason to keep waiting.
   */
  async #round(): Promise<FirstOptions | string> {
    const decision = await this.#decide();
    switch (decision.type) {
      case "wait":
        return decision.reason;
      case "join":
        if (this.#options.mustStayAlone) {
          return `this host has found a group, but ${SELF_LISTED}`;
        }
        return await this.#findAlias(decision.leader) ??
          await this.#join(decision.leader);
      case "bootstrap": {
        const { members } = decision;
        const own = members.find((member) =>
          member.address === this.#options.address
        );
        return own === undefined
          ? "this host is not an initial member"
          : { id: own.id, members, join: false };
      }
    }
  }

  async #decide(): Promise<Decision> {
    const { findings, members, obstacle } = await this.survey();
    const found = findings.filter((finding) => finding.type === "member");
    this.#hasCommitted ||= found.some(({ hasCommitted }) => hasCommitted);
    const [newest] = found.sort((left, right) => right.version - left.version);
    if (newest !== undefined || this.#known !== undefined) {
      // A group that has committed still exists if its hosts fall silent. Before
      // that, a crash of its first leader can leave all hosts empty again.
      const kept = this.#hasCommitted ? this.#known : undefined;
      this.#known = newest?.members.map(({ address }) => address) ?? kept;
      return decideToJoin(findings);
    }
    if (obstacle === undefined) return decideToBootstrap(members, findings);
    const silent = findings.flatMap((finding) =>
      finding.type === "silent" ? [finding.reason] : []
    );
    return { type: "wait", reason: [obstacle, ...silent].join("; ") };
  }

  /** Returns the hosts to ask, and why they cannot bootstrap a group. */
  async #lookUp(): Promise<{
    readonly addresses: readonly string[];
    readonly obstacle: string | undefined;
  }> {
    const { engine: { transport }, seeds } = this.#options;
    if (!("dns" in seeds)) {
      const addresses = seeds.map(({ address }) => address);
      return { addresses, obstacle: this.#obstacle(addresses) };
    }
    try {
      let leftOut = "";
      const found = new Set(
        await transport.resolve?.(seeds.dns, (why) => leftOut = why),
      );
      const addresses = [...found].sort().slice(0, MAX_MEMBERS);
      // With more hosts than expected, two disjoint sets could each bootstrap.
      const obstacle = found.size === seeds.expect
        ? this.#obstacle(addresses)
        : `a new group needs exactly ${
          countOf(seeds.expect, "host")
        } at "${seeds.dns}", found ${found.size}: ${
          addresses.join(", ") || "none"
        }${leftOut && `; left out ${leftOut}`}`;
      return { addresses, obstacle };
    } catch (error) {
      return { addresses: [], obstacle: messageOf(error) };
    }
  }

  #roleAt(address: string): InitialMember["role"] {
    return witnessesIn(this.#options.seeds).find((witness) =>
      witness.address === address
    )
      ?.role;
  }

  #obstacle(addresses: readonly string[]): string | undefined {
    const { address, join } = this.#options;
    if (join) {
      return "no host in `members` has a group that this host could join";
    }
    if (addresses.includes(address)) return undefined;
    return `no host in \`members\` has a group, and "${address}" is not one of the initial members ${
      addresses.join(", ")
    }`;
  }

  async #probe(address: string): Promise<Finding> {
    const { engine, group, probeMs: timeoutMs, signal } = this.#options;
    try {
      const target = { address, group, signal, timeoutMs };
      const response = await engine.requests.request(PROBE, group, target);
      return { address, ...parseWith(PROBED, response) };
    } catch (error) {
      return { address, type: "silent", reason: messageOf(error) };
    }
  }

  /**
   * Returns a reason to wait if the group knows this host by another address.
   * It would join as an extra voter, and its former member would count against
   * the quorum forever.
   */
  async #findAlias({ members }: FoundMember): Promise<string | undefined> {
    const { address: own, engine: { transport } } = this.#options;
    if (members.some(({ address }) => address === own)) return undefined;
    const hosts = await Promise.all(
      members.map(({ address }) => transport.resolve?.(address).catch(noop)),
    );
    const alias = members.find((_, at) => hosts[at]?.includes(own));
    return alias &&
      `the address "${alias.address}" of member ${alias.id} leads to this host, whose \`address\` is "${own}". Set \`address\` to "${alias.address}", or remove member ${alias.id}`;
  }

  async #join(
    { address, version }: FoundMember,
  ): Promise<FirstOptions | string> {
    const { engine, group, probeMs, signal } = this.#options;
    try {
      const target = { address, group, signal, timeoutMs: 3 * probeMs };
      const role = this.#roleAt(this.#options.address);
      const request = { group, role, version, storageId: engine.storageId };
      const response = parseWith(
        JOIN_RESPONSE,
        await engine.requests.request(JOIN, request, target),
      );
      return "id" in response
        ? { id: response.id, members: undefined, join: true }
        : response.reason;
    } catch (error) {
      return messageOf(error);
    }
  }
}
