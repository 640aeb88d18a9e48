/**
 * Remembers which objects have belonged to the group. Otherwise, a deployment
 * that renames all `members` would bootstrap a second, empty group. One
 * additional object keeps the list, and each member needs it only for its first
 * start.
 *
 * @module
 */
import type { ObjectState, Stub } from "./platform.ts";

const ADDRESSES_KEY = "balsa:addresses";
const REGISTERED_KEY = "balsa:registered";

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
 * Starts a new member, and registers it before it can acknowledge a call.
 *
 * @param start Gets the addresses of all earlier members.
 */
export async function startRegistered<Member extends { stop(): Promise<void> }>(
  registry: Stub,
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
