/**
 * The rules where this core differs from etcd's Raft library.
 *
 * Programs always get {@linkcode PRODUCTION}, and no entry point exports this
 * module. The conformance kit compares the core with etcd message by message,
 * so it has to turn these rules off. Some tests turn off a single rule, to show
 * what it is for or to keep a schedule simple.
 *
 * @module
 */

/** The rules that a member follows. */
export interface Profile {
  /**
   * Whether the size of appends adapts to each follower, silent followers get
   * only probes, and probes carry only small entries.
   */
  readonly adaptiveFlow: boolean;
  /**
   * Whether a follower campaigns without waiting for its election timeout when
   * it learns that the leader's process is gone, or is the only voter. Also
   * prevents split votes when several members campaign at the same time.
   */
  readonly fastFailover: boolean;
  /**
   * Whether other members may have different values of `preVote` and
   * `checkQuorum`.
   *
   * If so, this member sends its term to every leader or candidate that has an
   * older term. A leader with `checkQuorum` ignores vote requests, so it needs
   * this message to learn the newer term. If this member has both settings off,
   * it sends the message only while it has no leader.
   *
   * Otherwise, this member sends the message only to leaders, and only if
   * `preVote` or `checkQuorum` is on.
   */
  readonly mixedSettings: boolean;
  /**
   * Whether responses to vote requests contain the last committed entry. From
   * this entry, a candidate can learn that a change of the voters is committed.
   * Otherwise, it may wait for the votes of members that are no longer voters.
   */
  readonly commitInVotes: boolean;
  /**
   * Whether `CoreConfig.guardEmptyLog` also makes the first election of a group
   * require the votes of all initial members.
   */
  readonly unanimousBootstrap: boolean;
  /**
   * Which membership changes a leader refuses.
   *
   * - `true`: changes that do not fit the configuration or put its quorum at
   *   risk. Removed ids cannot return, and removed members are notified.
   * - `"pending"`: any change while an earlier change may be unapplied. In a
   *   joint configuration, the leader refuses every change except the one that
   *   ends the joint configuration. Outside of a joint configuration, the
   *   leader refuses a change without steps. Removed ids may return.
   * - `false`: none. A change that does not fit has no effect when applied.
   */
  readonly validateConfChanges: boolean | "pending";
  /**
   * What a leader does when it applies its own removal or demotion (thesis
   * §4.2.2). `"handOver"`: it does not count itself in quorums, and continues
   * to lead until another voter takes over or four election timeouts have
   * passed. `true`: it steps down immediately. `false`: it continues to lead.
   */
  readonly stepDownOnRemoval: boolean | "handOver";
}

/** The rules of every member outside of tests. */
export const PRODUCTION: Profile = {
  adaptiveFlow: true,
  fastFailover: true,
  mixedSettings: true,
  commitInVotes: true,
  unanimousBootstrap: true,
  validateConfChanges: true,
  stepDownOnRemoval: "handOver",
};

/**
 * The key under which a test overrides rules of {@linkcode PRODUCTION}. It is a
 * symbol so that it cannot come from user options or a file.
 */
export const PROFILE: unique symbol = Symbol("profile");
