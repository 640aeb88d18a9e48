// A replicated key-value store with one member, without disk and TCP.
import {
  type KvAnswer,
  type KvCommand,
  KvMachine,
  type KvQuery,
  type KvResult,
} from "@balsa/raft/machines/kv";
import type { RaftGroup } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork, MemoryStorage } from "@balsa/raft/testing";

/** The copy of the store on this member. */
export const machine: KvMachine = new KvMachine();

export const group: RaftGroup<KvCommand, KvResult, KvQuery, KvAnswer> =
  await startMember({
    id: 1,
    members: ["host-1:1"], // in production: three or five members
    machine,
    storage: new MemoryStorage(), // in production: directory
    transport: new MemoryNetwork().transport(), // in production: omit it
  });

/** Values are bytes. */
export const bytes = (text: string): Uint8Array<ArrayBuffer> =>
  new TextEncoder().encode(text);
