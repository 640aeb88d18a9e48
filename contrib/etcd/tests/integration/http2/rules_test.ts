/** Tests how a connection responds to every kind of frame in every state. */
import { assert, assertEquals, assertNotMatch } from "@std/assert";
import { describe, it } from "node:test";
import { joinBytes } from "../../../../../src/util/bytes.ts";
import {
  type CallHandler,
  type Http2Call,
  Http2Connection,
} from "../../../http2/connection.ts";
import { ERROR, FLAG, FRAME } from "../../../http2/frames.ts";
import { encodeHeaders } from "../../../http2/hpack.ts";
import { drawFrom } from "../../../../../tests/support/random.ts";
import {
  frame,
  REQUEST,
  START,
} from "../../../../../tests/support/transports/http/http2/raw_client.ts";
import { HEADERS, LIMITS, Wire } from "../../support/wires.ts";

type FrameName = keyof typeof FRAME;

const { ack, endHeaders, endStream, padded, priority } = FLAG;
const LAST = endHeaders | endStream;
const NOTHING = new Uint8Array();

const integer = (value: number) =>
  Uint8Array.of(value >>> 24, value >>> 16, value >>> 8, value);
const head = (content = HEADERS, flags: number = endHeaders, id = 1) =>
  frame(FRAME.headers, content, { flags, id });
const data = (length: number, flags = 0) =>
  frame(FRAME.data, new Uint8Array(length), { flags });
const reset = (id = 1) => frame(FRAME.reset, integer(ERROR.cancel), { id });
/** Encodes fields that are written as `name=value`, and may be repeated. */
const fields = (...list: string[]) =>
  joinBytes(list.map((field) => {
    const [name = "", value = ""] = field.split("=");
    return encodeHeaders({ [name]: value });
  }));

/** A connection under test. It handles frames synchronously. */
class Subject {
  readonly calls: Http2Call[] = [];
  /** What the handler of each call has received, with one letter per event. */
  readonly events: string[] = [];
  failure: string | undefined;
  readonly #wire = new Wire();
  readonly #connection: Http2Connection;
  #errors: string[] = [];

  constructor() {
    this.#connection = new Http2Connection(this.#wire, {
      ...LIMITS,
      open: (call) => this.#handle(call),
      failed: ({ message }) => this.failure = message,
    });
    this.#connection.flush();
    this.#wire.write = (bytes: Uint8Array) => this.#record(bytes);
    this.send(START);
  }

  /** Returns the scope and code of the errors that the frames cause, or "ok". */
  send(...frames: Uint8Array[]): string {
    this.#connection.flush();
    this.#errors = [];
    this.#wire.emit("data", joinBytes(frames));
    this.#connection.flush();
    return this.#errors.join() || "ok";
  }

  /** Like {@linkcode send}, but closes the connection afterwards. */
  finish(...frames: Uint8Array[]): string {
    const outcome = this.send(...frames);
    this.#wire.destroy();
    return outcome;
  }

  #handle(call: Http2Call): CallHandler {
    const at = this.calls.push(call) - 1;
    this.events.push("");
    const log = (event: string) => () => void (this.events[at] += event);
    return { data: log("d"), end: log("e"), close: log("c") };
  }

  #record(bytes: Uint8Array): boolean {
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    for (let at = 0; at < bytes.length;) {
      const type = bytes[at + 3];
      at += 9 + (view.getUint32(at) >>> 8);
      if (type !== FRAME.reset && type !== FRAME.goaway) continue;
      const code = Object.entries(ERROR).find(([, it]) => it === bytes[at - 1]);
      const scope = type === FRAME.reset ? "stream" : "connection";
      this.#errors.push(`${scope} ${code?.[0]}`);
    }
    return true;
  }
}

/** Each function brings a stream of a server into a state, and returns its id. */
const STATES = {
  zero: () => 0,
  idle: () => 1,
  even: (subject) => (subject.send(head(HEADERS, endHeaders, 3)), 2),
  open: (subject) => (subject.send(head()), 1),
  halfClosed: (subject) => (subject.send(head(HEADERS, LAST)), 1),
  closed(subject) {
    subject.send(head(HEADERS, LAST));
    subject.calls[0]?.sendHeaders(fields(":status=200"), true);
    return 1;
  },
  skipped: (subject) => (subject.send(head(HEADERS, endHeaders, 3)), 1),
  resetByPeer: (subject) => (subject.send(head(), reset()), 1),
  resetHere(subject) {
    subject.send(head());
    subject.calls[0]?.cancel();
    return 1;
  },
} satisfies Record<string, (subject: Subject) => number>;

type State = keyof typeof STATES;

const ENDED: State[] = ["halfClosed", "closed", "skipped", "resetByPeer"];
const USED: State[] = ["open", ...ENDED, "resetHere"];

/**
 * RFC 9113, sections 5.1 and 6: a valid content, and the outcomes by state. In
 * all other states, the frame is a PROTOCOL_ERROR of the connection.
 */
const EXPECTED: Record<FrameName, [Uint8Array, Record<string, State[]>]> = {
  data: [integer(0), {
    "ok": ["open", "resetHere"],
    "stream streamClosed": ENDED,
  }],
  headers: [HEADERS, {
    "ok": ["idle", "resetHere"],
    // Trailers must not have pseudo-headers.
    "stream protocol": ["open"],
    "connection streamClosed": ENDED,
  }],
  priority: [new Uint8Array(5), { ok: ["idle", "even", ...USED] }],
  reset: [integer(0), { ok: USED }],
  settings: [new Uint8Array(6), { ok: ["zero"] }],
  push: [joinBytes([integer(2), HEADERS]), {}],
  ping: [new Uint8Array(8), { ok: ["zero"] }],
  goaway: [new Uint8Array(8), { ok: ["zero"] }],
  window: [integer(1), { ok: ["zero", ...USED] }],
  continuation: [HEADERS, {}],
};

describe("The frame rules", () => {
  for (const [name, [content, outcomes]] of Object.entries(EXPECTED)) {
    it(`allow ${name} frames only in the right states`, () => {
      for (const [state, enter] of Object.entries(STATES)) {
        const [expected = "connection protocol"] = Object.keys(outcomes)
          .filter((it) => outcomes[it]?.includes(state as State));
        // Flags without a meaning must be ignored.
        for (const flags of [endHeaders, endHeaders | 0xd2]) {
          const subject = new Subject();
          const options = { flags, id: enter(subject) };
          const sent = frame(FRAME[name as FrameName], content, options);
          assertEquals(subject.finish(sent), expected, state);
        }
      }
    });
  }

  it("ignore unknown frames in every state", () => {
    for (const enter of Object.values(STATES)) {
      const subject = new Subject();
      const id = enter(subject);
      const frames = [10, 16, 255].map((type) => frame(type, HEADERS, { id }));
      assertEquals(subject.finish(...frames), "ok");
    }
  });

  it("allow only the lengths that a type has", () => {
    const cases: [FrameName, State, number, (length: number) => boolean][] = [
      ["priority", "open", 0, (length) => length === 5],
      ["reset", "open", 0, (length) => length === 4],
      ["settings", "zero", 0, (length) => length % 6 === 0],
      ["settings", "zero", ack, (length) => length === 0],
      ["ping", "zero", 0, (length) => length === 8],
      ["ping", "zero", ack, (length) => length === 8],
      ["goaway", "zero", 0, (length) => length >= 8],
      ["window", "zero", 0, (length) => length === 4],
      ["window", "open", 0, (length) => length === 4],
      ["headers", "resetHere", LAST | priority, (length) => length >= 5],
    ];
    for (const [name, state, flags, isValid] of cases) {
      for (let length = 0; length <= 13; length++) {
        const subject = new Subject();
        const options = { flags, id: STATES[state](subject) };
        // As a header, this byte is an entry of the static table.
        const content = new Uint8Array(length).fill(0x82);
        assertEquals(
          subject.finish(frame(FRAME[name], content, options)),
          isValid(length) ? "ok" : "connection frameSize",
          `${name} with ${length} bytes`,
        );
      }
    }
  });

  it("limit the values of settings, windows, priorities and padding", () => {
    const setting = (id: number, value: number) =>
      frame(FRAME.settings, Uint8Array.of(0, id, ...integer(value)), { id: 0 });
    const window = (id: number, bytes: number) =>
      frame(FRAME.window, integer(bytes), { id });
    const after = (id: number) => Uint8Array.of(...integer(id), 0);
    const most = 2 ** 31 - 1;
    const cases: Record<string, Uint8Array[]> = {
      "ok": [
        ...[setting(2, 1), setting(4, most), setting(99, 2 ** 32 - 1)],
        ...[setting(5, 2 ** 14), setting(5, 2 ** 24 - 1)],
        ...[0, 1].map((id) => window(id, most - 65_535)),
        head(joinBytes([after(1), HEADERS]), LAST | priority, 3),
        frame(FRAME.data, Uint8Array.of(1, 0), { flags: padded }),
      ],
      "connection protocol": [
        ...[setting(2, 2), setting(5, 2 ** 14 - 1), setting(5, 2 ** 24)],
        window(0, 0),
        frame(FRAME.priority, after(1)),
        frame(FRAME.data, Uint8Array.of(2, 0), { flags: padded }),
      ],
      "stream protocol": [
        window(1, 0),
        head(joinBytes([after(3), HEADERS]), LAST | priority, 3),
      ],
      "connection flowControl": [
        setting(4, most + 1),
        window(0, most - 65_534),
      ],
      "stream flowControl": [window(1, most - 65_534)],
      "connection frameSize": [data(16_385)],
    };
    for (const [expected, frames] of Object.entries(cases)) {
      for (const [at, sent] of frames.entries()) {
        assertEquals(new Subject().finish(head(), sent), expected, `${at}`);
      }
    }
  });

  it("keep malformed requests from the handler, and serve the next one", () => {
    const valid = Object.entries(REQUEST).map((field) => field.join("="));
    const wrong = [
      ...[":status=200", ":other=a", ":authority=", "Name=a", "a b=c", "=a"],
      ...["a:b=c", "ä=a", "a=\0", "a=b\r", "a=\nb", "te=gzip", "upgrade=a"],
      ...["connection=close", "keep-alive=1", "transfer-encoding=chunked"],
      ...["content-length=-1", "content-length=0x0", "content-length=1"],
    ];
    const requests = [
      ...wrong.map((field) => [...valid, field]),
      ...valid.flatMap((field, at) => [
        valid.toSpliced(at, 1),
        valid.with(at, field.replace(/=.*/, "=")),
        valid.with(at, `${field}\n`),
        valid.toSpliced(at, 0, "a=b"),
        [...valid, field],
      ]),
      [...valid, "content-length=0", "content-length=1"],
    ];
    const next = fields(...valid, ":authority=a", "te=trailers", "a=", "a=b");
    for (const request of requests) {
      const subject = new Subject();
      const frames = [head(fields(...request), LAST), head(next, LAST, 3)];
      assertEquals(subject.finish(...frames), "stream protocol", `${request}`);
      assertEquals(subject.calls.map(({ id }) => id), [3]);
    }
  });

  it("end a request only if its body and trailers are valid", () => {
    const start = head(joinBytes([HEADERS, fields("content-length=4")]));
    const trailers = (field: string, flags = LAST) =>
      head(fields(field), flags);
    const padding = frame(FRAME.data, Uint8Array.of(1, 0), { flags: padded });
    const cases: [boolean, ...Uint8Array[]][] = [
      [true, data(1), padding, data(3, endStream)],
      [true, data(4), trailers("a=b")],
      [false, data(5)],
      [false, data(3, endStream)],
      [false, data(3), trailers("a=b")],
      [false, data(4), trailers("a=b", endHeaders)],
      [false, data(4), trailers("A=b")],
    ];
    for (const [at, [isValid, ...frames]] of cases.entries()) {
      const subject = new Subject();
      const expected = isValid ? "ok" : "stream protocol";
      assertEquals(subject.finish(start, ...frames), expected, `${at}`);
      assertEquals(subject.events[0]?.includes("e"), isValid);
    }
  });

  it("refuse a late table size and wrong Huffman padding", () => {
    // The code of "a" is 00011, and EOS has 30 ones.
    const value = (
      ...code: number[]
    ) => [0x0f, 43, 0x80 + code.length, ...code];
    const send = (bytes: number[]) =>
      new Subject().finish(head(Uint8Array.of(...HEADERS, ...bytes)));
    assertEquals(send(value(0x1f)), "ok");
    const eos = value(0x1f, 0xff, 0xff, 0xff, 0xff);
    for (const bytes of [[0x20], value(0x18), value(0x1f, 0xff), eos]) {
      assertEquals(send(bytes), "connection compression", `${bytes}`);
    }
  });

  it("keep the header table in step if they drop a request", () => {
    const subject = new Subject();
    const entry = fields(":path=/").with(0, 0x40);
    assertEquals(subject.send(head(entry)), "stream protocol");
    const request = Uint8Array.of(0x83, 0x86, 0x80 + 62);
    assertEquals(subject.finish(data(1), head(request, LAST, 3)), "ok");
    assertEquals(subject.events, ["e"]);
  });

  it("end a connection after 16 stream errors", () => {
    const subject = new Subject();
    const malformed = (at: number) => head(NOTHING, LAST, 2 * at + 1);
    for (let at = 0; at < 16; at++) {
      assertEquals(subject.send(malformed(at)), "stream protocol");
    }
    assertEquals(subject.finish(malformed(16)), "connection calm");
  });

  it("give handlers their events in order, whatever frames arrive", () => {
    const draw = drawFrom(1);
    const names = Object.keys(FRAME) as FrameName[];
    for (let round = 0; round < 1_000; round++) {
      const subject = new Subject();
      subject.send(head());
      for (let count = 0; count < 20 && !subject.failure; count++) {
        const name = names[draw(draw(2) === 0 ? 2 : names.length)] ?? "data";
        const content = draw(4) > 0
          ? EXPECTED[name][0]
          : Uint8Array.from({ length: draw(10) }, () => draw(256));
        const flags = draw(4) > 0 ? endHeaders | draw(2) : draw(256);
        const id = [0, 1, 1, 1, 3][draw(5)] ?? 0;
        subject.send(frame(FRAME[name], content, { flags, id }));
        if (draw(10) === 0) subject.calls[0]?.cancel();
      }
      subject.finish();
      // No frame reaches code that cannot read it.
      assertNotMatch(subject.failure ?? "", /RangeError|TypeError/);
      for (const events of subject.events) {
        assert(/^d*e?c?$/.test(events), events);
      }
    }
  });
});
