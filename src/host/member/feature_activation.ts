/**
 * Activates a feature of the application as soon as the hosts of all members
 * know it, which makes rolling upgrades safe.
 *
 * @module
 */
import { encodeControlEntry } from "../../rsm/control_entries.ts";
import type { Proposals } from "../calls/proposals.ts";
import type { MemberContext } from "./context.ts";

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
    const { clock, core, engine: { connections }, peers, runner, settings } =
      this.#context;
    const { features, knownFeatures = [] } = runner;
    if (this.#isActivating || knownFeatures.length <= features.length) return;
    // A witness applies no commands, so its release does not matter.
    const witnesses = core.conf.witnesses.map((id) => peers.addressOf(id));
    const names = knownFeatures.filter((name) =>
      !features.includes(name) &&
      peers.addresses.every((address) =>
        witnesses.includes(address) ||
        connections.featuresAt(address).includes(name)
      )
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
}
