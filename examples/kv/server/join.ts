/**
 * Adds a new server to a running cluster. The server needs only the HTTP
 * address of any member.
 *
 * `POST /join` adds the server as a staging member. A staging member does not
 * vote until it has caught up, so a server that never returns blocks nothing.
 * If the server retries its request, the cluster recognizes the server by its
 * address.
 *
 * @module
 */
import {
  type Admission,
  isRaftError,
  type Newcomer,
  type OpenedStorage,
  RaftError,
  type StorageIdentity,
} from "@balsa/raft";
import { WalStorage, type WalStorageOptions } from "@balsa/raft/storage/wal";
import { Buffer } from "node:buffer";
import * as z from "zod";
import { nameSchema, peerSchema, WANTED_REACHABLE } from "../config/config.ts";
import { EXIT, ExitError, messageOf } from "../util/exit.ts";
import { FIRST_GROUP } from "../http/group_list.ts";
import { pause } from "../util/pause.ts";
import type { ProcessIo } from "../util/process_io.ts";
import { jsonResponse, Problem, type Reply } from "../http/replies.ts";
import { jsonOf, refuseTags } from "../http/request.ts";
import {
  jsonPost,
  parseOrNull,
  Servers,
  type ServersOptions,
} from "@balsa/raft/internal/cli";
import { type Call, type KvStore, parametersOf } from "../http/store.ts";

/** Time until a new server retries its request. */
const RETRY_MS = 1_000;
/**
 * A new server gives up after this time, so that its supervisor reports the
 * failure.
 */
const JOIN_MS = 5 * 60_000;

/** The response to a server that asks to join. */
export type Joined = Pick<Admission, "id" | "members">;

const requestSchema = z.strictObject({
  address: z.string().max(255).refine(
    (text) => peerSchema.safeParse(text).success,
    { error: WANTED_REACHABLE },
  ).pipe(peerSchema),
  storageId: z.string().regex(/^[0-9a-f]{32}$/).optional(),
  // Optional, because an operator can also send this request by hand.
  deployment: nameSchema.optional(),
});
const joinedSchema: z.ZodType<Joined> = z.object({
  id: z.int(),
  members: z.array(z.object({ id: z.int(), address: z.string() })),
});

/**
 * The write-ahead log of a server. After it was opened, it tells which member
 * the data belongs to.
 */
export class MemberStorage extends WalStorage {
  /** Id of the data directory. Empty until the storage is open. */
  storageId = "";
  /** Id of the member. `undefined` if the directory has no data of it. */
  id: number | undefined;
  /**
   * True if the data contains the members of the cluster. A joining server
   * receives them with its first data.
   */
  knowsMembers = false;
  readonly #id: number | null;

  /** @param id The id that the member must have, or `null` for any id. */
  constructor(options: WalStorageOptions, id: number | null) {
    super(options);
    this.#id = id;
  }

  /**
   * Opens the log, see {@linkcode WalStorage.open}.
   *
   * @throws {RaftError} `identityMismatch` if the data belongs to another
   * member. The server would otherwise listen at the address of that member.
   */
  override async open(identity: StorageIdentity): Promise<OpenedStorage> {
    const opened = await super.open(identity);
    this.storageId = opened.storageId;
    const first = opened.groups.find(({ group }) => group === FIRST_GROUP);
    const id = first?.id;
    this.id = id;
    this.knowsMembers = (first?.snapshot.conf.voters.length ?? 0) > 0;
    const isOwn = id === undefined || this.#id === null || id === this.#id;
    if (isOwn) return opened;
    await this.close();
    throw new RaftError(
      "identityMismatch",
      `Cannot start member ${this.#id}: the data belongs to member ${id}`,
    );
  }
}

/** `POST /join` */
export async function postJoin(
  store: KvStore,
  call: Call,
): Promise<Reply> {
  parametersOf(call, []);
  refuseTags(call.request, call.env);
  const body = await store.body(call, new Map());
  const { deployment, ...newcomer } = jsonOf(
    body,
    requestSchema,
    "join the cluster",
  );
  refuseOtherDeployment(deployment, store.deployment);
  const { group, timeoutMs } = store;
  // A witness cannot add members, so it forwards the request to the leader.
  const response = group.status().conf.witnesses.includes(group.id)
    ? await askLeader(store, call, `${Buffer.from(body)}`)
    : undefined;
  if (response !== undefined) return response;
  try {
    return jsonResponse(await group.admit(newcomer, { timeoutMs }));
  } catch (error) {
    if (!isRaftError(error, "changePending")) throw error;
    // The server retries its request only after a status of 500 or higher.
    throw new Problem(503, error.code, error.message);
  }
}

/** Returns `undefined` if the leader is unknown or does not respond. */
async function askLeader(
  store: KvStore,
  call: Call,
  body: string,
): Promise<Reply | undefined> {
  const { leader, members } = store.group.status();
  const { clientAddress: address, id } =
    members.find(({ id }) => id === leader) ?? {};
  if (!address || id === undefined) return undefined;
  const signal = AbortSignal.timeout(store.timeoutMs);
  const request = {
    id,
    address,
    target: call.target,
    method: "POST",
    body,
    signal,
  };
  return await store.ask(call, request)
    .then(async (it) => jsonResponse(await it.json(), { status: it.status }))
    .catch(() => undefined);
}

/**
 * Refuses a server that uses another deployment name. The members could not
 * connect to it, so it would wait forever.
 *
 * @throws {Problem} 409, if both names are known and differ.
 */
function refuseOtherDeployment(
  given: string | undefined,
  own: string | undefined,
): void {
  if (given === undefined || own === undefined || given === own) return;
  throw new Problem(
    409,
    "wrongDeployment",
    `The server belongs to deployment "${given}", and the cluster to "${own}"; use --deployment ${own}`,
  );
}

/** The request of a new server. */
interface JoinRequest extends Newcomer {
  /** Name of the deployment that the server uses. */
  readonly deployment: string;
}

/** Settings of {@linkcode joinCluster}. */
export interface JoinOptions
  extends JoinRequest, Pick<ServersOptions, "ca" | "token"> {
  /** HTTP addresses of members, separated by commas. */
  readonly joinAt: string;
  /** Resolves with the reason when this process must stop. */
  readonly asked: Promise<string>;
}

/**
 * Asks the cluster to add this server. Retries the request after temporary
 * errors, for up to {@linkcode JOIN_MS}.
 *
 * @throws {ExitError} Code 1 if the cluster refuses the server or the time is
 * over, and 0 if the process must stop.
 */
export async function joinCluster(
  { address, asked, ca, deployment, storageId, joinAt, token }: JoinOptions,
  io: ProcessIo,
): Promise<Joined> {
  const servers = new Servers({ endpoints: joinAt, token, ca });
  const deadline = performance.now() + JOIN_MS;
  let reported = "";
  for (;;) {
    const request = ask(servers, { address, deployment, storageId });
    const response = await Promise.race([request, asked.then(stopped)]);
    if (typeof response !== "string") return response;
    if (performance.now() >= deadline) {
      throw new ExitError(
        EXIT.failed,
        `Cannot join the cluster within ${
          JOIN_MS / 60_000
        } minutes: ${response}`,
      );
    }
    if (response !== reported) {
      io.log.warn(`cannot join yet, trying again: ${response}`);
    }
    reported = response;
    await Promise.race([pause(RETRY_MS), asked]);
  }
}

function stopped(reason: string): never {
  throw new ExitError(
    EXIT.ok,
    `Stopped before the member has joined the cluster: ${reason}`,
  );
}

/**
 * Sends the request once. Returns the error message if the request failed and
 * can succeed later.
 */
async function ask(
  servers: Servers,
  request: JoinRequest,
): Promise<Joined | string> {
  let response: Response;
  let text: string;
  try {
    response = await servers.call("/join", jsonPost(request));
    text = await response.text();
  } catch (error) {
    return messageOf(error);
  }
  const { data } = joinedSchema.safeParse(parseOrNull(text));
  if (response.ok && data !== undefined) return data;
  const { message } = servers.errorOf(response.status, text);
  if (response.status >= 500) return message;
  throw new ExitError(EXIT.failed, `Cannot join the cluster: ${message}`);
}
