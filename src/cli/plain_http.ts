/**
 * Keeps a token from crossing the internet unencrypted by accident.
 *
 * @module
 */
import { lookup } from "node:dns/promises";
import { BlockList } from "node:net";
import { usage } from "./exit.ts";

/** Loopback, private, shared (as in VPNs) and link-local addresses. */
const PRIVATE_SUBNETS = [
  ...["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "100.64.0.0/10"],
  ...["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"],
  ...["::/127", "fc00::/7", "fe80::/10"],
];

/** @throws {ExitError} Code 2, if the host of the URL has a public address. */
export async function refusePublicHost(url: string): Promise<void> {
  const { host, hostname } = new URL(url);
  const subnets = new BlockList();
  for (const subnet of PRIVATE_SUBNETS) {
    const [network = "", bits] = subnet.split("/");
    subnets.addSubnet(network, Number(bits), familyOf(network));
  }
  // The request reports a name that does not resolve.
  const found = await lookup(hostname.replace(/^\[|\]$/g, ""), { all: true })
    .catch(() => []);
  if (found.every(({ address }) => subnets.check(address, familyOf(address)))) {
    return;
  }
  throw usage(
    `Cannot send the token to ${host}: it has a public address, and HOST:PORT means plain HTTP. Write https://${host}, or http://${host} if you trust the network`,
  );
}

function familyOf(address: string): "ipv4" | "ipv6" {
  return address.includes(":") ? "ipv6" : "ipv4";
}
