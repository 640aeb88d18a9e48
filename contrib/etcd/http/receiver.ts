/**
 * Makes sure that a request for one member is handled by that member. An
 * address alone does not prove this: it may be a loopback address, lead to a
 * load balancer, or belong to another cluster by now.
 *
 * The request names its receiver in a query parameter, because a redirect
 * cannot set headers. Every other member refuses the request before it has any
 * effect. The receiver echoes its name in a header, which other programs do not
 * send.
 *
 * @module
 */

/** The query parameter that names the receiver. All routes accept it. */
export const RECEIVER = "receiver";
/** The header with which the receiver confirms its name. */
export const SENDER = "balsa-sender";
/** Status of the response if a request reaches another member. */
export const MISDIRECTED = 421;

const PARAMETER = /[?&]receiver=([^&]*)/;

/** Identifies a member among those of all clusters. */
export interface MemberName {
  readonly id: number;
  /** See {@linkcode formatClusterId}. */
  readonly cluster: string;
}

/**
 * Returns the ID of a cluster. Clusters may share the default deployment name,
 * so the ID includes the `clusterId` of the first group.
 */
export function formatClusterId(clusterId: number, deployment = ""): string {
  // Escape apostrophes too, or URL parsers would alter the ID in transit.
  return `${clusterId}.${
    encodeURIComponent(deployment).replaceAll("'", "%27")
  }`;
}

/** Formats the value of the `receiver` parameter and the sender header. */
export function formatMemberName({ cluster, id }: MemberName): string {
  return `${id}.${cluster}`;
}

/** Returns a path and query that only this member accepts. */
export function addressTo(target: string, member: MemberName): string {
  const start = target.includes("?") ? target.indexOf("?") : target.length;
  const others = target.slice(start + 1).split("&")
    .filter((pair) => pair !== "" && !pair.startsWith(`${RECEIVER}=`));
  const query = [...others, `${RECEIVER}=${formatMemberName(member)}`].join(
    "&",
  );
  return `${target.slice(0, start)}?${query}`;
}

/** Returns the receiver that a path and query name, if any. */
export function parseReceiver(target: string): string | undefined {
  return target.includes("?") ? PARAMETER.exec(target)?.[1] : undefined;
}

/**
 * Compares two results of {@linkcode formatMemberName}. Describes the `actual`
 * member if it is not the expected one, and returns `undefined` otherwise.
 */
export function findMismatch(
  expected: string,
  actual: string,
): string | undefined {
  const [wantedId, wantedClusterId, ...wanted] = expected.split(".");
  const [id = "", clusterId, ...deployment] = actual.split(".");
  // A member knows no cluster ID until it has received its first data.
  const hasClusterId = clusterId === wantedClusterId || clusterId === "0" ||
    wantedClusterId === "0";
  if (!hasClusterId || deployment.join(".") !== wanted.join(".")) {
    return "a member of another cluster";
  }
  return id === wantedId ? undefined : `member ${Number(id)}`;
}

/**
 * Sends a request that only one member may respond to.
 *
 * @param send Sends the request to the given URL.
 * @throws {Error} Unless the intended member responds.
 */
export async function askMember(
  member: MemberName,
  url: string,
  send: (url: string) => Promise<Response>,
): Promise<Response> {
  const response = await send(addressTo(url, member));
  const sender = response.headers.get(SENDER);
  const who = sender === null
    ? "another program"
    : findMismatch(formatMemberName(member), sender);
  if (who === undefined) return response;
  await response.body?.cancel();
  const { host } = new URL(url);
  // This is a proxy, or a starting member that does not know its ID yet.
  if (sender === null && response.status >= 500) {
    throw new Error(`${host} responds with status ${response.status}`);
  }
  throw new Error(
    `${who} responds at ${host}, the HTTP address of member ${member.id}; give each member its own address with --advertise`,
  );
}
