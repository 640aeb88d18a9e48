/**
 * Bugs of witnesses without a machine, and of the idle connections that let them
 * hibernate.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";

/** All mutants of this file. */
export const WITNESS_MUTANTS: readonly Mutant[] = [
  {
    id: "witness-role-not-in-cluster-id",
    hazard: "H87, H89",
    what: "lists that disagree on a witness bootstrap together",
    tests: ["tests/unit/host/startup/initial_witness_test.ts"],
    patches: [{
      find: `[deployment, group, sortedById(members)]`,
      replace: `[deployment, group, withoutRoles(sortedById(members))]`,
    }],
  },
  {
    id: "witness-quorum-listed",
    hazard: "H89",
    what: "the initial witnesses may be a quorum",
    tests: ["tests/unit/host/startup/initial_witness_test.ts"],
    patches: [{
      find: `witnesses < majority(`,
      replace: `witnesses <= majority(`,
    }],
  },
  {
    id: "witness-joins-as-voter",
    hazard: "H89",
    what: "a listed witness joins as a data member",
    tests: ["tests/unit/host/startup/initial_witness_test.ts"],
    patches: [{
      find: `wanted ?? "staging"`,
      replace: `"staging"`,
    }],
  },
  {
    id: "witness-replaces-voter",
    hazard: "H89",
    what: "a wrong list turns a wiped voter into a witness",
    tests: ["tests/unit/host/startup/initial_witness_test.ts"],
    patches: [{
      find: `return isAdmitted ?`,
      replace: `return true ?`,
    }],
  },
  {
    id: "witness-acknowledges-data",
    hazard: "H89",
    what: "a member without a machine acknowledges commands",
    tests: ["tests/unit/host/startup/initial_witness_test.ts"],
    patches: [{
      find: `!receivesData && `,
      replace: ``,
    }],
  },
  {
    id: "witness-blocks-version",
    hazard: "H89",
    what: "a command version waits for the release of a witness",
    tests: ["tests/unit/host/member/command_versions_test.ts"],
    patches: [{
      find: ` && !core.conf.witnesses.includes(id)`,
      replace: ``,
    }],
  },
  {
    id: "idle-trusts-old-version",
    hazard: "–",
    what: "a leader trusts the version of a silent member",
    tests: ["tests/unit/host/member/command_versions_test.ts"],
    patches: [{
      find: `silentMs >= electionMs`,
      replace: `false`,
    }],
  },
  {
    id: "idle-forwards-blindly",
    hazard: "H107",
    what: "a follower forwards a write to a leader that may be long gone",
    tests: ["tests/unit/host/peers/idle_links_test.ts"],
    patches: [{
      find: `this.#wasQuiesced = this.#core.quiesced;`,
      replace: ``,
    }],
  },
  {
    id: "idle-wakes-only-leader",
    hazard: "H107",
    what: "the other voters wake only at the first campaign",
    tests: ["tests/unit/host/peers/idle_links_test.ts"],
    patches: [{
      find: `if (id !== leader && id !== raft.id) ping(raft, id);`,
      replace: ``,
    }],
  },
  {
    id: "idle-probes-witness",
    hazard: "–",
    what: "whileLeading keeps a witness from hibernating",
    tests: ["tests/unit/host/peers/idle_links_test.ts"],
    patches: [{
      file: "src/host/peers/idle_links.ts",
      find: ` || witnesses.includes(id)`,
      replace: ``,
    }],
  },
  {
    id: "idle-balance-keeps-timer",
    hazard: "–",
    what: "a host with one group keeps a timer after a peer has returned",
    tests: ["tests/unit/host/peers/idle_links_test.ts"],
    patches: [{
      find: `this.#options.groups().length <= 1`,
      replace: `false`,
    }],
  },
];
