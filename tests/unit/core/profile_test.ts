/** The rules of `Profile` that no test of their own subject turns on and off. */
import { describe, it } from "node:test";
import { assertEquals } from "@std/assert";
import type { ConfChange, ConfChangeStep } from "../../../src/core/mod.ts";
import {
  PRODUCTION,
  PROFILE,
  type Profile,
} from "../../../src/core/profile.ts";
import { FakeHostCluster } from "../../support/core/cluster.ts";

function clusterWith(rules: Partial<Profile>): FakeHostCluster {
  return new FakeHostCluster(3, { config: { [PROFILE]: rules } });
}

describe("unanimousBootstrap", () => {
  function electWithoutMember3(unanimousBootstrap: boolean): string {
    const cluster = clusterWith({ unanimousBootstrap });
    cluster.drop = ({ to }) => to === 3;
    cluster.elect(1);
    return cluster.node(1).role;
  }

  it("makes the first election wait for every initial member (H80)", () => {
    assertEquals(
      electWithoutMember3(PRODUCTION.unanimousBootstrap),
      "preCandidate",
    );
  });

  it("if off, lets a majority elect the first leader", () => {
    assertEquals(electWithoutMember3(false), "leader");
  });
});

describe("validateConfChanges", () => {
  const changeOf = (...steps: ConfChangeStep[]): ConfChange => ({
    transition: "auto",
    steps,
  });
  const addLearner = (id: number) => changeOf({ type: "addLearner", id });
  const removeAll = changeOf(
    ...[1, 2, 3].map((id) => ({ type: "remove", id } as const)),
  );

  /** Proposes the changes at once, and returns whether each was appended. */
  function propose(
    validateConfChanges: Profile["validateConfChanges"],
    ...changes: ConfChange[]
  ): boolean[] {
    const cluster = clusterWith({ validateConfChanges });
    cluster.elect(1);
    const outcomes = changes.map((it) => cluster.node(1).proposeConfChange(it));
    cluster.settle();
    assertEquals(cluster.node(1).conf.voters, [1, 2, 3]);
    return outcomes.map(({ type }) => type === "appended");
  }

  it("refuses a change that does not fit only if it is true", () => {
    assertEquals(propose(true, removeAll), [false]);
    assertEquals(propose("pending", removeAll), [true]);
    assertEquals(propose(false, removeAll), [true]);
  });

  it("refuses a change while another is unapplied, unless it is false", () => {
    const changes = [addLearner(4), addLearner(5)];
    assertEquals(propose(true, ...changes), [true, false]);
    assertEquals(propose("pending", ...changes), [true, false]);
    assertEquals(propose(false, ...changes), [true, true]);
  });

  it("refuses to leave a configuration that is not joint, unless it is false", () => {
    assertEquals(propose(true, changeOf()), [false]);
    assertEquals(propose("pending", changeOf()), [false]);
    assertEquals(propose(false, changeOf()), [true]);
  });
});
