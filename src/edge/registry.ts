/**
 * Remembers which objects have belonged to the group. Otherwise, a deployment
 * that renames all `members` would bootstrap a second, empty group. One
 * additional object keeps the list, and each member needs it only for its first
 * start.
 *
 * @module
 */
import { OBJECT_URL, type ObjectState, type Stub } from "./platform.ts";

/** The URL of requests to the registry's object. */
export const REGISTRY_URL = `${OBJECT_URL}registry`;

const ADDRESSES_KEY = "balsa:addresses";
const REGISTERED_KEY = "balsa:registered";

/** Responds with all addresses, after adding the one in the body, if any. */
export async function serveRegistry(
  request: Request,
  { storage }: ObjectState,
): Promise<Response> {
  const address = await request.text();
  // The platform delivers no other request between these two storage calls.
  const addresses = new Set(await storage.get<string[]>(ADDRESSES_KEY));
  if (address !== "") {
    await storage.put(ADDRESSES_KEY, [...addresses.add(address)]);
  }
  return Response.json([...addresses]);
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
  const send = async (body: string): Promise<string[]> =>
    await (await registry.fetch(REGISTRY_URL, { method: "POST", body })).json();
  const member = await start(await send(""));
  try {
    await send(address);
    await storage.put(REGISTERED_KEY, address);
    return member;
  } catch (error) {
    await member.stop();
    throw error;
  }
}
