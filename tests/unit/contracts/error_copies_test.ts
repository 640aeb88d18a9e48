/** Sends generated errors along each path that copies them. */
import { describe, it } from "node:test";
import { assert, assertEquals } from "@std/assert";
import * as z from "zod/mini";
import { MoveClient } from "../../../src/admin/client/move/move_client.ts";
import { describeFailure } from "../../../src/admin/http_error.ts";
import { encodeCbor } from "../../../src/codec/cbor.ts";
import {
  actionError,
  copyError,
  fromErrorData,
  isRaftError,
  RaftError,
  reasonOf,
  toErrorData,
  withAction,
} from "../../../src/contracts/errors.ts";
import {
  decodeAnswer,
  encodeFailure,
} from "../../../src/durable_object/encoding.ts";
import { withOutcome } from "../../../src/host/writes/proposal_errors.ts";
import { respondToError } from "../../../src/rpc/server/bodies.ts";
import { parseBody, toFailure } from "../../../src/rpc/client/http.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { seededRandom } from "../../../src/util/random.ts";
import { type Port, RpcChannel } from "../../../src/workers/rpc_channel.ts";

const SEEDS = 200;

/** A new field of `RaftError` needs values here, or the first test fails. */
const VALUES = {
  outcome: ["notAppended", "unknown"],
  leader: [null, 1, 2 ** 40],
  file: ["", "/data/ü.log"],
  offset: [0, 4096],
  index: [1, Number.MAX_SAFE_INTEGER],
  issues: [[], [{ message: "Too long", path: ["items", 0] }]],
  movedTo: ["west", '"東"'],
} as const;
const CODES = ["groupMoved", "invalidCommand", "corrupt", "noLeader"] as const;
const FIELDS = ["code", ...Object.keys(VALUES)];

function generate(seed: number): RaftError {
  const random = seededRandom(seed);
  const pick = <T>(all: readonly T[]) => all[Math.floor(random() * all.length)];
  const options = Object.fromEntries(
    Object.entries(VALUES)
      .map(([name, values]) => [name, pick([...values, undefined])]),
  );
  const code = pick(CODES) ?? "timeout";
  return random() < 0.5
    ? actionError(code, `Cannot run "a: ${seed}"`, "it: failed", options)
    : new RaftError(code, `Error ${seed}`, options);
}

function select(error: unknown, names: readonly string[]) {
  assert(isRaftError(error), `${error}`);
  return Object.fromEntries(
    names.map((name) => [name, Reflect.get(error, name)]),
  );
}

function throughThread(error: RaftError): Promise<unknown> {
  const receivers: Parameters<Port["listen"]>[0][] = [];
  const open = (side: number, served: object) => {
    const port: Port = {
      post: (messages) => receivers[1 - side]?.(structuredClone(messages)),
      listen: (receive) => void (receivers[side] = receive),
    };
    const clock = { schedule: (task: () => void) => queueMicrotask(task) };
    return new RpcChannel(port, clock, served, { isOpen: true });
  };
  open(0, { fail: () => Promise.reject(error) });
  return open(1, {}).call("fail", []).catch((error) => error);
}

function throughStub(error: RaftError): unknown {
  return Reflect.get(decodeAnswer(encodeFailure(error)), "error");
}

describe("A generated error", () => {
  it("can have every field of RaftError", () => {
    const own = Object.keys(generate(1)).filter((name) => name !== "name");
    assertEquals(own.sort(), FIELDS.toSorted());
  });

  const lossless: Record<string, (error: RaftError) => unknown> = {
    "as plain data": (error) =>
      fromErrorData(structuredClone(toErrorData(error))),
    "in a copy": (error) => copyError(error, {}),
    "between threads": throughThread,
    "from a Durable Object": throughStub,
  };
  for (const [path, send] of Object.entries(lossless)) {
    it(`keeps every field and its reason ${path}`, async () => {
      for (let seed = 0; seed < SEEDS; seed++) {
        const error = generate(seed);
        const copy = await send(error) as RaftError;
        const names = ["message", ...FIELDS];
        assertEquals(select(copy, names), select(error, names), `${seed}`);
        assertEquals(reasonOf(copy), reasonOf(error), `${seed}`);
      }
    });
  }

  it("keeps its other fields under another action or outcome", () => {
    for (let seed = 0; seed < SEEDS; seed++) {
      const error = generate(seed);
      const wanted = select(error, FIELDS);
      assertEquals(select(withAction(error, "Cannot"), FIELDS), wanted);
      for (const outcome of VALUES.outcome) {
        const copy = withOutcome(error, outcome);
        assertEquals(select(copy, FIELDS), { ...wanted, outcome });
      }
    }
  });

  it("shows a remote client only the fields that it may see", async () => {
    const context = { clock: systemClock() } as Parameters<typeof toFailure>[0];
    for (let seed = 0; seed < SEEDS; seed++) {
      const error = generate(seed);
      const response = respondToError(error, error.outcome);
      const body = parseBody(await response.text());
      const copy = toFailure(context, "a", response, body).error;
      const isInput = error.code === "invalidCommand";
      const shown = ["code", "outcome", isInput ? "issues" : "movedTo"];
      const { code, ...options } = select(error, shown);
      const wanted = new RaftError(code, "", options);
      assertEquals(select(copy, FIELDS), select(wanted, FIELDS), `${seed}`);
    }
  });

  it("reaches the mover with the fields of the admin API", async () => {
    const address = { url: "http://member" };
    const { http } = new MoveClient("acme", address, { role: "source" });
    for (let seed = 0; seed < SEEDS; seed++) {
      const error = generate(seed);
      const { body, status } = describeFailure(error, "GET");
      const copy = await http.read(Response.json(body, { status }), z.never())
        .catch((error) => error);
      const names = ["code", "movedTo", "outcome"];
      assertEquals(select(copy, names), select(error, names), `${seed}`);
      assertEquals(
        copy.message,
        `${error.message} (reported by the source at http://member)`,
      );
    }
  });
});

describe("An error from a Durable Object of an earlier release", () => {
  it("is restated with its whole message", () => {
    const sent = { code: "noLeader", message: "Cannot read: no leader" };
    const error = Reflect.get(
      decodeAnswer(encodeCbor({ error: sent })),
      "error",
    );
    assertEquals(
      withAction(error, "Cannot purge").message,
      "Cannot purge: Cannot read: no leader",
    );
  });
});
