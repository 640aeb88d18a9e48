/** Tests tokens, secrets and PEM files in the forms in which people save them. */
import {
  assert,
  assertEquals,
  assertRejects,
  assertStringIncludes,
  assertThrows,
} from "@std/assert";
import * as fc from "fast-check";
import { Buffer } from "node:buffer";
import { createPrivateKey } from "node:crypto";
import { after, before, describe, it } from "node:test";
import { inspect } from "node:util";
import { messageOf } from "../../../src/contracts/errors.ts";
import { readHeaders } from "../../../src/rpc/client/http.ts";
import { systemClock } from "../../../src/util/clock.ts";
import { adminApp, type Tokens } from "../../../src/admin/mod.ts";
import { CREDENTIAL_FILES } from "../../../src/cli/credential_files.ts";
import { AdminClient } from "../../../src/http/admin_client.ts";
import { fetchWithCa } from "../../../src/http/fetch_with_ca.ts";
import { resolveLinkOptions } from "../../../transports/link/options.ts";
import {
  checkTlsCredentials,
  normalize,
} from "../../../transports/node/credentials.ts";
import { CA, HOSTS, OTHER_CA } from "../../support/certificates.ts";
import { InMemoryCluster } from "../../support/admin/cluster.ts";
import { withListener } from "../../support/admin/listener/servers.ts";

const RUNS = { seed: 1, numRuns: 30 };
const { cert, key } = HOSTS.host;

/** A way to save a text that keeps its meaning. */
const saving = fc.record({
  start: fc.constantFrom("", "\ufeff", "\n", "\ufeff\r\n"),
  lineEnd: fc.constantFrom("\n", "\r\n", "\r", " \n", "\n\n", "\t\r\n  "),
  end: fc.constantFrom("\n", "\r\n", "\n\n", " \r\n \r\n"),
}).map(({ end, lineEnd, start }) => (text: string) =>
  start + text.trim().replaceAll("\n", lineEnd) + end
);
const word = fc.stringMatching(/^[\w+/=-]{32,64}$/);

/** Returns what `readFileSync(path, "utf8")` makes of a file in UTF-16. */
function utf16(text: string): string {
  return Buffer.from(`\ufeff${text}\r\n`, "utf16le").toString("utf8");
}

function secretsOf(secret: string | string[]): readonly string[] | undefined {
  return resolveLinkOptions({ secret }).secrets?.();
}

function assertRefuses(use: () => unknown, cause: string, hidden: string) {
  const { message } = assertThrows(use, RangeError, cause);
  assert(!message.replace(/\\u0000|\0/g, "").includes(hidden), message);
}

describe("A secret", () => {
  it("stays the same when its file gets a second line", async () => {
    await fc.assert(
      fc.property(saving, word, word, (save, old, next) => {
        assertEquals(secretsOf(save(old)), [old]);
        const both = save(`${old}\n${next}`);
        assertEquals(secretsOf(both), [old, next]);
        assertEquals(CREDENTIAL_FILES.secrets(both), [old, next]);
        const split = `${old}\r\n${next}\r\n`.trim().split("\n");
        assertEquals(secretsOf(split), [old, next]);
      }),
      RUNS,
    );
  });

  it("keeps every byte if it has no line break", async () => {
    const unit = fc.constantFrom(...' \t\0\ufeff\ufffd"#aé');
    await fc.assert(
      fc.property(fc.string({ unit, minLength: 32 }), (secret) => {
        assertEquals(secretsOf(secret), [secret]);
      }),
      RUNS,
    );
  });

  it("is refused with the cause", () => {
    const secret = "s".repeat(32);
    for (
      const [text, cause] of [
        ["\r\n", "secret is empty"],
        [`${secret}\nshort`, "a value of 5 bytes"],
        [`${secret}\n`.repeat(3), "3 values"],
        [`# ${"comment ".repeat(5)}\n${secret}`, "a comment"],
        [utf16(secret), "secret is not UTF-8 text"],
      ] as const
    ) assertRefuses(() => secretsOf(text), cause, secret);
  });
});

describe("A token", () => {
  const cluster = new InMemoryCluster();
  before(() => cluster.start(1));
  after(() => cluster.stop());

  async function respond(token: Tokens, sent?: string): Promise<string> {
    const headers = sent ? { authorization: `Bearer ${sent}` } : {};
    const response = await adminApp(cluster.at(1).member, { token })
      .fetch(new Request("http://localhost/status", { headers }));
    const { error } = await response.json();
    return error?.message ?? "accepted";
  }

  it("works in either line of a file", () =>
    fc.assert(
      fc.property(saving, word, word, async (save, old, next) => {
        const text = save(`${old}\n${next}`);
        assertEquals(CREDENTIAL_FILES.tokens(text), [old, next]);
        assertEquals(await respond(text, old), "accepted");
        assertEquals(await respond(() => text, next), "accepted");
        assertEquals(await respond(() => text.split("\n"), old), "accepted");
        assertStringIncludes(await respond(text, `${old}!`), "token is wrong");
      }),
      { ...RUNS, numRuns: 5 },
    ));

  it("is refused with the cause", async () => {
    const token = "abcdefgh";
    for (
      const [text, cause] of [
        [" \n", "is empty"],
        [`${token}\nshort`, "5 characters"],
        [`Bearer ${token}`, "a space"],
        [`${token}–1`, "non-ASCII"],
        [`${token}\n`.repeat(3), "3 lines"],
        [utf16(token), "is not UTF-8 text"],
      ] as const
    ) {
      assertRefuses(() => CREDENTIAL_FILES.tokens(text), cause, token);
      assertRefuses(
        () => adminApp(cluster.at(1).member, { token: text }),
        cause,
        token,
      );
      assertStringIncludes(await respond(() => text, token), cause);
    }
    assertStringIncludes(await respond(token), "needs an Authorization header");
  });
});

describe("The token of a client", () => {
  it("does not appear in the error about a header", async () => {
    const headers = { authorization: `Bearer ${utf16("abcdefgh")}` };
    const context = {
      clock: systemClock(),
      fetch,
      headers,
      sharing: "none",
    } as const;
    const error = await assertRejects(() => readHeaders(context, undefined));
    assertStringIncludes(messageOf(error), "not UTF-8 text");
    assert(!inspect(error).includes("Bearer"));
  });

  it("is sent from the first line of its file", () =>
    withListener({}, async ({ address: { port } }) => {
      const send = (text: string) =>
        new AdminClient(
          {
            url: `http://127.0.0.1:${port}`,
            headers: { authorization: `Bearer ${text}` },
          },
          { toError: ({ message }) => new Error(message) },
        ).send("/");
      const response = await send("\ufeffthe-first\r\nthe-second\r\n");
      assertEquals(await response.text(), "Bearer the-first");
      await assertRejects(() => send(utf16("the-first")), Error, "not UTF-8");
    }, (request) => new Response(request.headers.get("authorization"))));
});

describe("A PEM file", () => {
  it("gives the same credentials however it is saved", async () => {
    const around = fc.constantFrom("", "Bag Attributes\n  a: C:\\new\n", CA);
    const expected = normalize({ cert, key, ca: CA + OTHER_CA });
    await fc.assert(
      fc.property(saving, around, around, (save, before, after) => {
        const pair = {
          cert: save(key + cert),
          key: save(before + key + after),
        };
        const ca = save(CA.trim() + OTHER_CA);
        assertEquals(normalize({ ...pair, ca }), expected);
        assertEquals(CREDENTIAL_FILES.pair(pair.cert, pair.key), { cert, key });
        assertEquals(CREDENTIAL_FILES.certificates(ca), expected.ca);
      }),
      RUNS,
    );
  });

  it("works in a handshake if it holds the certificate and the key", async () => {
    const both = `\ufeff${cert}${key}\n`.replaceAll("\n", "\r\n");
    const tls = { cert: both, key: both, ca: `\ufeff${CA}\n` };
    const check = await checkTlsCredentials(tls, { hosts: ["127.0.0.1"] });
    assertEquals(check.problems, []);
    await withListener({ tls: HOSTS.host }, async ({ address: { port } }) => {
      const response = await fetchWithCa(`https://127.0.0.1:${port}`, tls);
      assertEquals(await response.text(), "hello");
    }, () => new Response("hello"));
  });

  it("is refused with the part and the cause", () => {
    const encrypted = createPrivateKey(key).export({
      format: "pem",
      type: "sec1",
    }).toString().replace("\n", "\nProc-Type: 4,ENCRYPTED\n\n");
    for (
      const [part, text, cause] of [
        ["key", encrypted, "has a passphrase"],
        ["key", key.replaceAll("PRIV", "ENCRYPTED PRIV"), "has a passphrase"],
        ["key", key.replaceAll("\n", "\\n"), "has the two characters \\n"],
        ["key", key.slice(0, -40), "has an incomplete private key"],
        ["key", key.replace("\nM", "\nA"), "has a damaged"],
        ["key", cert, 'contains no private key, but a block "CERTIFICATE"'],
        ["key", HOSTS.renewed.key, "is not the private key"],
        ["key", utf16(key), "is not UTF-8 text"],
        ["cert", "member.pem", "contains no certificate"],
        ["ca", utf16(CA), "is not UTF-8 text"],
        ["ca", CA + utf16(OTHER_CA), "is not UTF-8 text"],
        ["ca", CA + OTHER_CA.replace("MII", "AAA"), "has a damaged"],
        ["ca", CA + OTHER_CA.replace("MII", "---"), "has a damaged"],
      ] as const
    ) {
      assertRefuses(
        () => normalize({ cert, key, ca: CA, [part]: text }),
        `\`${part}\` ${cause}`,
        key.slice(70, 90),
      );
    }
  });
});
