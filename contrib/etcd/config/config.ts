/**
 * Validates combinations of settings, and fills in derived defaults.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { join } from "node:path";
import type { DnsMembers, MemberAddress } from "@balsa/raft";
import type * as z from "zod";
import {
  type ExitError,
  formatHostPort,
  hasWildcardHost,
  type HostPort,
  isWebSocketUrl,
  resolveDataPath,
  usage,
  variableName,
} from "../internal.ts";
import { messageOf } from "../util/errors.ts";
import { REACHABLE } from "./forms.ts";
import {
  type CREDENTIAL_FILES,
  NEEDS,
  NOT_WITH_WEBSOCKET,
  SETTINGS,
} from "./settings.ts";
import { type ConfigSources, readSettings } from "./sources.ts";

/** The settings as they were given, without derived defaults. */
type Given = z.output<typeof SETTINGS>;

/** The settings of one member by their names. Times are in milliseconds. */
export type ServeConfig =
  & Readonly<Omit<Given, keyof Topology>>
  & Topology
  & {
    readonly data: string;
    readonly http: HostPort;
    readonly timeout: number;
  };

/** The paths of the files with credentials. */
export type CredentialFiles = z.output<typeof CREDENTIAL_FILES>;

/** The name of a setting in {@linkcode CredentialFiles}. */
export type CredentialFile = keyof CredentialFiles;

/** The identities and addresses of this member and its peers. */
interface Topology {
  readonly id: number | undefined;
  /**
   * With `id`, the members and their IDs. Otherwise, addresses or a DNS name.
   */
  readonly members: readonly (string | MemberAddress)[] | DnsMembers;
  /** Missing if only the data directory knows the address of this member. */
  readonly raft: string | undefined;
}

/**
 * Reads the settings of one member.
 *
 * @throws {ExitError} Code 2, with the setting and its source in the message.
 */
export function readServeConfig(sources: ConfigSources): ServeConfig {
  const settings = readSettings(SETTINGS, sources);
  checkCombinations(settings);
  checkTransport(settings);
  const { id } = settings;
  const {
    data = join("etcd-data", id === undefined ? "member" : `member-${id}`),
    http = { host: "127.0.0.1", port: 8000 + (id ?? 1) },
    timeout = Math.max(5_000, 3 * settings["election-timeout"]),
  } = settings;
  checkData(data);
  const topology = id === undefined
    ? topologyByAddress(settings)
    : topologyById(settings, id);
  const isComplete = topology.raft !== undefined &&
    (id !== undefined || hasMembers(topology.members));
  if (!isComplete && !existsSync(data)) throw lacksAddress(topology);
  if (
    settings.advertise === undefined && hasWildcardHost(formatHostPort(http))
  ) {
    throw usage(
      `Cannot use --http ${
        formatHostPort(http)
      } without --advertise: operators and etcd clients need an address of this member. Set --advertise to ${REACHABLE}`,
    );
  }
  return { ...settings, ...topology, data, http, timeout };
}

function checkData(data: string): void {
  try {
    resolveDataPath("Cannot use --data: it", data);
  } catch (error) {
    throw usage(messageOf(error));
  }
}

function checkCombinations(settings: Given): void {
  const isSet = (name: string) => Boolean(Reflect.get(settings, name));
  for (const [name, why] of Object.entries(NOT_WITH_WEBSOCKET)) {
    if (settings.transport !== "websocket" || !isSet(name)) continue;
    throw usage(`Cannot use --${name} with --transport websocket: ${why}`);
  }
  for (const [name, others] of Object.entries(NEEDS)) {
    const missing = others.find((other) => !isSet(other));
    if (!isSet(name) || missing === undefined) continue;
    throw usage(`Cannot use --${name} without --${missing}`);
  }
}

function checkTransport(settings: Given): void {
  const { members = [], raft, transport } = settings;
  const needsUrls = transport === "websocket";
  const needsTls = (settings.ca ?? settings["http-tls-cert"]) !== undefined;
  for (const member of [...members, ...raft === undefined ? [] : [raft]]) {
    const address = typeof member === "string" ? member : member.address;
    if (needsUrls && needsTls && /^ws:/i.test(address)) {
      throw usage(
        `Cannot use the address "${address}" with --ca or --http-tls-cert: ws:// is not encrypted. Use wss://`,
      );
    }
    if (isWebSocketUrl(address) === needsUrls) continue;
    const expected = needsUrls
      ? "a ws:// or wss:// URL that leads to the member's --http"
      : "HOST:PORT; a URL needs --transport websocket";
    throw usage(
      `Cannot use the address "${address}" with --transport ${transport}: expected ${expected}`,
    );
  }
  checkWebSocketSecret(settings);
}

/** A loopback address is no protection here, because a proxy may expose it. */
function checkWebSocketSecret(
  settings: Given,
): void {
  if (
    settings.transport !== "websocket" || settings["secret-file"] !== undefined
  ) return;
  const tokens = settings["token-file"] ?? settings["admin-token-file"];
  if (settings.insecure && tokens === undefined) return;
  throw usage(
    `Cannot use --transport websocket without --secret-file: every client could act as a member${
      tokens === undefined
        ? ". In a network that you trust, use --insecure"
        : ", even without a token"
    }`,
  );
}

function topologyByAddress(
  { expect, members = [], raft }: Given,
): Topology {
  const list = members.filter((member) => typeof member === "string");
  if (list.length < members.length) {
    throw usage("Cannot use --members: a list with ids needs --id");
  }
  const duplicate = list.find((address, at) => list.indexOf(address) < at);
  if (duplicate !== undefined) {
    throw usage(`Cannot use --members: "${duplicate}" appears twice`);
  }
  if (expect === undefined) return { id: undefined, members: list, raft };
  const [dns] = list;
  if (dns !== undefined && list.length === 1) {
    return { id: undefined, members: { dns, expect }, raft };
  }
  throw usage(
    `Cannot use --expect: --members has ${list.length} addresses, expected one DNS name with a port`,
  );
}

function topologyById(
  { expect, members = [], raft }: Given,
  id: number,
): Topology {
  if (expect !== undefined) {
    throw usage("Cannot use --expect with --id: the cluster chooses the ids");
  }
  const list = members.filter((member) => typeof member !== "string");
  if (list.length < members.length) {
    throw usage(
      "Cannot use --members with --id: expected ID=HOST:PORT,ID=HOST:PORT,…; for a list without ids, leave out --id",
    );
  }
  for (const [at, member] of list.entries()) {
    for (const other of list.slice(at + 1)) {
      if (other.id === member.id) {
        throw usage(`Cannot use --members: id ${member.id} appears twice`);
      }
      if (other.address !== member.address) continue;
      throw usage(
        `Cannot use --members: members ${member.id} and ${other.id} share the address "${member.address}"`,
      );
    }
  }
  const listed = list.find((member) => member.id === id)?.address;
  if (raft === undefined || listed === undefined || raft === listed) {
    return { id, members: list, raft: raft ?? listed };
  }
  throw usage(
    `Cannot use --raft: it is "${raft}", but --members has member ${id} at "${listed}"; use --raft-listen to listen on another address`,
  );
}

function hasMembers(members: Topology["members"]): boolean {
  return "dns" in members || members.length > 0;
}

/**
 * Creates the error for a member without an address. A member can start without
 * one only if its data contains the address.
 */
export function lacksAddress(
  { id, members }: Topology,
  data: "empty" | "withoutAddress" = "empty",
): ExitError {
  const isListed = hasMembers(members);
  if (isListed && id !== undefined) {
    return usage(
      `Cannot use --members: the list does not contain this member (--id ${id})`,
    );
  }
  const name = isListed ? "raft" : "members";
  return usage(
    data === "empty"
      ? `Cannot start: --${name} (or ${
        variableName(name)
      }) is missing, and this member has no data yet`
      : "Cannot start: the data does not contain the current address of this member; use --raft HOST:PORT",
  );
}
