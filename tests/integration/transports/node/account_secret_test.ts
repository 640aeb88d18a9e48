/** Without credentials, a member on loopback admits only its own account. */
import { describe, it } from "node:test";
import { assert, assertEquals, assertNotEquals } from "@std/assert";
import fs from "node:fs";
import { homedir } from "node:os";
import { join } from "node:path";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { resolveLinkOptions } from "../../../../transports/link/options.ts";
import { withAccountSecret } from "../../../../transports/node/account_secret.ts";
import { TcpTransport } from "../../../../transports/tcp/mod.ts";
import { freeAddress } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import {
  eventually,
  Host,
} from "../../../../src/testing/suites/transport_host.ts";
import { assertMentions } from "../../../support/messages.ts";

for (const Kind of [TcpTransport, HttpTransport]) {
  describe(`${Kind.name} without options`, () => {
    async function start(options = {}) {
      const identity = {
        deployment: "d",
        address: await freeAddress(),
        clientAddress: undefined,
      };
      const host = new Host(new Kind(options), identity);
      await host.start();
      return { host, [Symbol.asyncDispose]: () => host.transport.close() };
    }

    it("admits hosts that can read the account's file", async () => {
      await using target = await start();
      await using plain = await start();
      await plain.host.connect(target.host);
      const secret = fs.readFileSync(join(homedir(), ".balsa-secret"), "utf8")
        .trim();
      await using reader = await start({ secret });
      await reader.host.connect(target.host);
    });

    for (const options of [{ insecure: true }, { secret: "0".repeat(64) }]) {
      it(`exchanges nothing with a host that has ${JSON.stringify(options)}`, async () => {
        await using own = await start();
        await using other = await start(options);
        for (const [from, to] of [[own, other], [other, own]] as const) {
          await eventually("a refusal", () => {
            from.host.transport.send(to.host.address, []);
            return from.host.states(to.host.address).length > 0;
          });
          const [state] = from.host.states(to.host.address);
          assertMentions(
            JSON.stringify(state),
            "handshakeRefused",
            "wrongSecret",
          );
        }
        assertMentions(
          JSON.stringify(own.host.refusals),
          ".balsa-secret",
          "`secret`",
        );
        assertEquals([own.host.received, other.host.received], [[], []]);
      });
    }
  });
}

describe("the secret of an account", () => {
  function accountAt(home: string) {
    const config = withAccountSecret(resolveLinkOptions({}), () => home);
    return {
      path: join(home, ".balsa-secret"),
      read: () => config.secrets?.()[0],
      advice: () => `${config.secretAdvice?.()}`,
    };
  }

  it("is private, lasting, and different for each account", () => {
    const home = temporaryDirectory();
    const { path, read } = accountAt(home);
    assertEquals(read(), accountAt(home).read());
    assertEquals(read(), fs.readFileSync(path, "utf8").trim());
    assertEquals(fs.statSync(path).mode & 0o777, 0o600);
    assertEquals(fs.readdirSync(home), [".balsa-secret"]);
    assertNotEquals(read(), accountAt(temporaryDirectory()).read());
  });

  it("is replaced for all readers when its file is deleted", () => {
    const home = temporaryDirectory();
    const [one, two] = [accountAt(home), accountAt(home)];
    const old = one.read();
    fs.rmSync(one.path);
    assertNotEquals(two.read(), old);
    assertEquals(one.read(), two.read());
  });

  it("is never taken from a file that others can use", () => {
    const { advice, path, read } = accountAt(temporaryDirectory());
    const stored = read();
    for (const mode of [0o640, 0o604, 0o620, 0o602]) {
      fs.chmodSync(path, mode);
      assertNotEquals(read(), stored);
      assertMentions(advice(), "Another account", "its own process");
    }
    fs.chmodSync(path, 0o400);
    assertEquals(read(), stored);
  });

  it("connects one process if the file is damaged or the home is missing", () => {
    const damaged = accountAt(temporaryDirectory());
    fs.writeFileSync(damaged.path, "", { mode: 0o600 });
    const homeless = accountAt(join(temporaryDirectory(), "missing"));
    assertEquals(damaged.read(), homeless.read());
    assert(/^[\da-f]{64}$/.test(`${damaged.read()}`));
    assertMentions(damaged.advice(), "damaged");
    assertMentions(homeless.advice(), "ENOENT");
  });
});
