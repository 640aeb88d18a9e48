/**
 * The `Cluster` service, which lists and changes the members.
 *
 * @module
 */
import { setTimeout as sleep } from "node:timers/promises";
import {
  type GroupStatus,
  isRaftError,
  type MembershipChange,
} from "@balsa/raft";
import { isWebSocketUrl } from "../internal.ts";
import { EtcdError, etcdError, Status } from "./errors.ts";
import type { Message, Reply } from "./messages.ts";
import { forAdmins, type Method, unary } from "./service.ts";
import type { EtcdStore } from "./store.ts";

type Member = GroupStatus["members"][number];

/** Retry delay while another membership change is in progress. */
const RETRY_MS = 50;

/** Returns the URLs at which etcd clients reach a member. */
export type ClientUrls = (
  member: number,
) => readonly string[] | Promise<readonly string[]>;

export function memberMethods(
  store: EtcdStore,
  clientUrls: ClientUrls,
): Readonly<Record<string, Method>> {
  const { group, timeoutMs } = store;
  const list = async (): Promise<Reply<"MemberListResponse">> => {
    const members = group.status().members.map(
      async ({ address, id, role }) => ({
        id,
        name: `member-${id}`,
        peerUrls: [isWebSocketUrl(address) ? address : `http://${address}`],
        // A witness refuses all clients.
        clientUrls: role === "witness" ? [] : await clientUrls(id),
        isLearner: role === "learner",
      }),
    );
    return { header: store.header(0), members: await Promise.all(members) };
  };
  /** Applies the change that `plan` derives from the latest membership. */
  const change = async (plan: (status: GroupStatus) => MembershipChange) => {
    const deadline = performance.now() + timeoutMs;
    for (;;) {
      await store.catchUp();
      const status = group.status();
      const planned = plan(status);
      const options = { expect: status.conf.version, timeoutMs };
      try {
        await group.changeMembership(planned, options);
        return await list();
      } catch (error) {
        // A member that has removed itself stops before it gets the result.
        const isLeaving = planned.remove?.includes(group.id) === true;
        if (isLeaving && isRaftError(error, "removed")) return await list();
        if (error instanceof RangeError) throw etcdError("badPeerUrls");
        // Retry on conflict, because etcd clients do not expect the group to
        // make changes of its own.
        const isBusy = isRaftError(error, "conflict") ||
          isRaftError(error, "changePending");
        if (!isBusy || performance.now() > deadline) throw error;
      }
      await sleep(RETRY_MS);
    }
  };
  /**
   * Creates a method that applies a change to the member named in the request.
   */
  const changeMethod = (
    plan: (
      member: Member,
      others: readonly Member[],
      peerUrls: readonly string[],
    ) => MembershipChange,
  ) => {
    const handle = ({ id, peerUrls }: Message<"MemberRequest">) =>
      change(({ members }) => {
        const member = members.find((it) => it.id === id);
        if (member === undefined) throw etcdError("memberNotFound");
        return plan(member, members.filter((it) => it !== member), peerUrls);
      });
    return forAdmins(unary("MemberRequest", "MemberListResponse", handle));
  };
  return {
    MemberList: unary(
      "MemberListRequest",
      "MemberListResponse",
      async ({ linearizable }) => {
        await (linearizable ? store.catchUp() : store.tryToIdentify());
        return await list();
      },
    ),
    MemberAdd: forAdmins(
      unary("MemberAddRequest", "MemberAddResponse", async (request) => {
        // A staging member becomes a voter as soon as it has caught up.
        const role = request.isLearner ? "learner" : "staging";
        let id = 0;
        const after = await change(({ conf, members }) => {
          id = Math.max(...members.map(({ id }) => id), ...conf.removed) + 1;
          const address = newAddress(request.peerUrls, members);
          return { add: [{ id, address, role }] };
        });
        return { ...after, member: after.members?.find((it) => it.id === id) };
      }),
    ),
    MemberRemove: changeMethod(({ id }) => ({ remove: [id] })),
    MemberUpdate: changeMethod(({ id }, others, peerUrls) => ({
      update: [{ id, address: newAddress(peerUrls, others) }],
    })),
    MemberPromote: changeMethod(({ id, role }) => {
      if (role === "learner") return { promote: [id] };
      throw new EtcdError(
        Status.FailedPrecondition,
        "can only promote a learner member",
      );
    }),
  };
}

/**
 * Returns the address in the URL of a member. A member has only one address.
 */
function newAddress(
  urls: readonly string[],
  others: readonly Member[],
): string {
  const url = urls.join();
  const address = urls.length === 1 && isWebSocketUrl(url)
    ? url
    : /^https?:\/\/([^/,]+)$/.exec(url)?.[1];
  if (address === undefined) throw etcdError("badPeerUrls");
  if (others.some((other) => other.address === address)) {
    throw new EtcdError(Status.FailedPrecondition, "Peer URLs already exists");
  }
  return address;
}
