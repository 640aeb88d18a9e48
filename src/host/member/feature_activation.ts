/**
 * Activates a feature of the application as soon as the hosts of all members
 * know it, which makes rolling upgrades safe.
 *
 * @module
 */
import type { MemberId } from "../../core/types.ts";
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import type { Proposals } from "../calls/proposals.ts";
import type { MemberContext } from "../context/context.ts";

/** The activation of features by one member while it leads. */
export class FeatureActivation {
  readonly #context: MemberContext;
  readonly #proposals: Pick<Proposals<unknown>, "add">;
  /** True while an activation waits for its commit. */
  #isActivating = false;

  constructor(
    context: MemberContext,
    proposals: Pick<Proposals<unknown>, "add">,
  ) {
    this.#context = context;
    this.#proposals = proposals;
  }

  /**
   * Proposes to activate the features that all members know. Called at each tick
   * of a leader that has committed an entry in its term.
   */
  tick(): void {
    const { clock, core, runner, settings } = this.#context;
    const { features, knownFeatures = [] } = runner;
    if (this.#isActivating || knownFeatures.length <= features.length) return;
    // A witness applies no commands, so its release does not matter.
    const others = core.conf.addresses.filter(({ id }) =>
      id !== core.id && !core.conf.witnesses.includes(id)
    );
    const names = knownFeatures.filter((name) =>
      !features.includes(name) &&
      others.every(({ id }) => this.#featuresOf(id).includes(name))
    );
    if (names.length === 0) return;
    this.#isActivating = true;
    const settled = () => void (this.#isActivating = false);
    this.#proposals.add(encodeControlEntry({ type: "features", names }), {
      deadline: clock.now() + settings.timeoutMs,
      forward: false,
      signal: undefined,
    }).then(settled, settled);
  }

  #featuresOf(id: MemberId): readonly string[] {
    const { clock, engine: { connections, idleMs }, peers, electionMs } =
      this.#context;
    const silentMs = peers.lastContactMs(id, clock.now()) ?? Infinity;
    // Behind a closed connection, the member may have been rolled back.
    if (idleMs !== undefined && silentMs >= electionMs) return [];
    return connections.featuresAt(peers.addressOf(id) ?? "");
  }
}
