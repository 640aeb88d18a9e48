/**
 * Remembers which objects have belonged to the group. Otherwise, a deployment
 * that renames all `members` would bootstrap a second, empty group. One
 * additional object keeps the list, and each member needs it only for its first
 * start.
 *
 * @module
 */
import { TABLE } from "../../storage/kv/sql_table.ts";
import type { ObjectMethods, ObjectState } from "./platform.ts";

const ADDRESSES_KEY = "balsa:addresses";
const REGISTERED_KEY = "balsa:registered";
const REMOVED_KEY = "balsa:removed";

/** Returns all addresses, after adding the given one. */
export async function register(
  { storage }: ObjectState,
  address: string | undefined,
): Promise<string[]> {
  // The platform delivers no other request between these two storage calls.
  const addresses = new Set(await storage.get<string[]>(ADDRESSES_KEY));
  if (address !== undefined) {
    await storage.put(ADDRESSES_KEY, [...addresses.add(address)]);
  }
  return [...addresses];
}

/** Returns the address with which the object's member first started, if any. */
export function registeredAddress(
  { storage }: ObjectState,
): Promise<string | undefined> {
  return storage.get(REGISTERED_KEY);
}

/**
 * Deletes a removed member's rows. The tombstone prevents the empty object from
 * bootstrapping a new group.
 */
export async function markRemoved({ storage }: ObjectState): Promise<void> {
  await storage.put(REMOVED_KEY, true);
  storage.sql.exec(`DROP TABLE IF EXISTS ${TABLE}`);
}

export async function isRemoved({ storage }: ObjectState): Promise<boolean> {
  return await storage.get(REMOVED_KEY) === true;
}

/**
 * Starts a new member, and registers it before it can acknowledge a call.
 *
 * @param start Gets the addresses of all earlier members.
 */
export async function startRegistered<Member extends { stop(): Promise<void> }>(
  registry: ObjectMethods,
  { storage }: ObjectState,
  address: string,
  start: (registered: readonly string[]) => Promise<Member>,
): Promise<Member> {
  const member = await start(await registry.balsaRegister());
  try {
    await registry.balsaRegister(address);
    await storage.put(REGISTERED_KEY, address);
    return member;
  } catch (error) {
    await member.stop();
    throw error;
  }
}
