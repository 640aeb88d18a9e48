/**
 * All mutants.
 *
 * @module
 */
import type { Mutant } from "../mutant.ts";
import { ACCESS_BUGS } from "./access.ts";
import { BANK_FEATURE_BUGS } from "./bank_features.ts";
import { BATCH_BUGS } from "./batches.ts";
import { CALLS } from "./calls.ts";
import { CATALOG_BUGS } from "./catalog.ts";
import { DISCOVERY_BUGS } from "./discovery.ts";
import { EDGE_BUGS } from "./edge.ts";
import { DISKS } from "./disks.ts";
import { EFFECTS } from "./effects.ts";
import { ELECTIONS } from "./elections.ts";
import { ERASURE_BUGS } from "./erasure.ts";
import { FEED_BUGS } from "./feed.ts";
import { FLOW } from "./flow.ts";
import { FRAGMENTATION_BUGS } from "./fragmentation.ts";
import { FRONT_END_BUGS } from "./front_ends.ts";
import { HOSTS } from "./hosts.ts";
import { KV_MACHINE_BUGS } from "./kv_machine.ts";
import { KV_STORAGE_BUGS } from "./kv_storage.ts";
import { LOST_FILE_BUGS } from "./lost_files.ts";
import { LINKS } from "./links.ts";
import { LOGS } from "./logs.ts";
import { MISSED_MARKS } from "./marks.ts";
import { MEMBERSHIP_MUTANTS } from "./membership.ts";
import { MOVE_BUGS } from "./moves.ts";
import { ORDER_BUGS } from "./order.ts";
import { PAIR_BUGS } from "./pairs.ts";
import { QUOTAS } from "./quotas.ts";
import { RECOVERY_BUGS } from "./recovery.ts";
import { REPAIRS } from "./repairs.ts";
import { REPLICATION_MUTANTS } from "./replication.ts";
import { RUNNER_MUTANTS } from "./runner.ts";
import { WITNESS_MUTANTS } from "./witnesses.ts";
import { SERVICES } from "./services.ts";
import { SESSIONS } from "./sessions.ts";
import { SQLITE_BUGS } from "./sqlite.ts";
import { TABLES } from "./tables.ts";
import { TIME } from "./time.ts";

/** All mutants. Their ids are unique. */
export const MUTANTS: readonly Mutant[] = [
  ...ELECTIONS,
  ...REPLICATION_MUTANTS,
  ...FLOW,
  ...MEMBERSHIP_MUTANTS,
  ...DISKS,
  ...DISCOVERY_BUGS,
  ...EDGE_BUGS,
  ...SERVICES,
  ...SESSIONS,
  ...TIME,
  ...RUNNER_MUTANTS,
  ...WITNESS_MUTANTS,
  ...EFFECTS,
  ...FEED_BUGS,
  ...TABLES,
  ...BANK_FEATURE_BUGS,
  ...REPAIRS,
  ...QUOTAS,
  ...ERASURE_BUGS,
  ...CALLS,
  ...BATCH_BUGS,
  ...ORDER_BUGS,
  ...HOSTS,
  ...MISSED_MARKS,
  ...CATALOG_BUGS,
  ...PAIR_BUGS,
  ...MOVE_BUGS,
  ...SQLITE_BUGS,
  ...LINKS,
  ...LOGS,
  ...RECOVERY_BUGS,
  ...KV_MACHINE_BUGS,
  ...KV_STORAGE_BUGS,
  ...LOST_FILE_BUGS,
  ...ACCESS_BUGS,
  ...FRAGMENTATION_BUGS,
  ...FRONT_END_BUGS,
];
