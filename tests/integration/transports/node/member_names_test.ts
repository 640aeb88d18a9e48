/** Attacks `memberNames` with certificates that the trusted CA has signed. */
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import { Host } from "../../../../src/testing/suites/transport_host.ts";
import { sampleSnapshot } from "../../../../src/testing/suites/transport_samples.ts";
import { HttpTransport } from "../../../../transports/http/mod.ts";
import { names } from "../../../../transports/node/names.ts";
import {
  TcpTransport,
  type TlsCredentials,
  TlsCredentialsError,
} from "../../../../transports/tcp/mod.ts";
import { HOSTS } from "../../../support/certificates.ts";
import { freeAddress, LONG_TIMEOUT } from "../../../support/ports.ts";
import { requires } from "../../../support/requires.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";

const OPENSSL = requires("openssl");
const MEMBER_NAMES = "127.0.0.1\r, DB.corp.test, [::1], *.kv.corp.test,".split(
  ",",
);

/** What a stranger has, the name that it claims, and its `subjectAltName`. */
const STRANGERS = [
  ["an unlisted name", "web.corp.test", "DNS=web.corp.test"],
  ["a deeper name", "a.b.kv.corp.test", "DNS=a.b.kv.corp.test"],
  ["another host's certificate", "db.corp.test", "DNS=web.corp.test"],
  ["a wildcard certificate", "db.corp.test", "DNS=*.corp.test"],
  ["only the common name", "db.corp.test", ""],
  // On Deno, this trick would work for the common name.
  ["the name inside a URI", "a.kv.corp.test", "URI=a:b, DNS:a.kv.corp.test"],
] as const;

/** Returns a function that issues certificates with a member's common name. */
function createAuthority(): (altName: string) => TlsCredentials {
  const cwd = temporaryDirectory();
  const read = (file: string) => readFileSync(`${cwd}/${file}`, "utf8");
  const openssl = (command: string) =>
    execFileSync("openssl", command.split(" "), { cwd, stdio: "pipe" });
  function create(file: string, name: string, extensions: string, by: string) {
    writeFileSync(`${cwd}/extensions`, `${extensions}\n`);
    openssl(`ecparam -name prime256v1 -genkey -noout -out ${file}.key`);
    openssl(`req -new -key ${file}.key -subj /CN=${name} -out csr`);
    openssl(`x509 -req -in csr -extfile extensions -sha256 ${by} -out ${file}`);
  }
  create("ca", "corp", "basicConstraints=CA:TRUE", "-signkey ca.key");
  return (altName) => {
    create(
      "cert",
      "db.corp.test",
      `subjectAltName=@names\n[names]\nIP.0=127.0.0.9\n${altName}`,
      "-CA ca -CAkey ca.key -CAcreateserial",
    );
    return { cert: read("cert"), key: read("cert.key"), ca: read("ca") };
  };
}

for (const Transport of [TcpTransport, HttpTransport]) {
  describe(`${Transport.name} with memberNames`, () => {
    const { transfer } = sampleSnapshot();
    const { find } = names;
    const hosts: Host[] = [];
    let issue: ReturnType<typeof createAuthority>;
    let member: Host;

    async function start(
      name: string,
      altName: string,
      memberNames?: string[],
    ) {
      const listen = await freeAddress();
      const address = listen.replace("127.0.0.1", name);
      const options = {
        ...LONG_TIMEOUT,
        insecure: true,
        listen,
        tls: issue(altName),
        ...memberNames && { memberNames },
      };
      // A stranger changes its name after its own transport has checked it.
      const identity = {
        deployment: "d",
        address: memberNames ? address : "127.0.0.9:1",
      };
      const host = new Host(new Transport(options), identity);
      hosts.push(host);
      await host.start();
      identity.address = address;
      return host;
    }

    before(async () => {
      if (OPENSSL.skip) return;
      names.find = () => Promise.resolve([{ address: "127.0.0.1", family: 4 }]);
      issue = createAuthority();
      member = await start("127.0.0.1", "IP=127.0.0.1", MEMBER_NAMES);
    });

    after(async () => {
      names.find = find;
      await Promise.all(hosts.map(({ transport }) => transport.close()));
    });

    it("connects listed hosts in both directions", OPENSSL, async () => {
      for (const name of ["db.corp.test", "KV-0.kv.corp.test"]) {
        const peer = await start(name, `DNS=${name}`);
        await peer.sendSnapshot(member, transfer);
        await member.sendSnapshot(peer, transfer);
        assertEquals(peer.snapshots.length, 1);
      }
    });

    for (const [what, name, altName] of STRANGERS) {
      it(`refuses a connection from a host with ${what}`, OPENSSL, async () => {
        const stranger = await start(name, altName);
        const send = () => stranger.sendSnapshot(member, transfer);
        await assertRejects(send, Error, "wrongCertificate");
      });

      it(`sends nothing to a host with ${what}`, OPENSSL, async () => {
        const stranger = await start(name, altName);
        const send = () => member.sendSnapshot(stranger, transfer);
        await assertRejects(send, Error, name);
        assertEquals(stranger.snapshots, []);
      });

      it(`does not start with ${what}`, OPENSSL, async () => {
        await assertRejects(
          () => start(name, altName, MEMBER_NAMES),
          TlsCredentialsError,
        );
      });
    }

    it("refuses a host that uses a pattern as its name", OPENSSL, async () => {
      const stranger = await start("*.kv.corp.test", "DNS=*.kv.corp.test");
      const send = () => stranger.sendSnapshot(member, transfer);
      await assertRejects(send, Error, "wrongCertificate");
    });

    it("is required for TLS without a secret", () => {
      assertThrows(
        () => new Transport({ tls: HOSTS.host }),
        RangeError,
        "`memberNames`",
      );
    });

    it("refuses the option without TLS, and malformed lists", () => {
      assertThrows(
        () => new Transport({ memberNames: ["a"] }),
        RangeError,
        "`tls`",
      );
      for (
        const memberNames of [
          undefined,
          [],
          ["*"],
          [""],
          ["[a]"],
          ["a:9001"],
          ["kv-*.test"],
        ]
      ) {
        const create = () => new Transport({ tls: HOSTS.host, memberNames });
        assertThrows(create, Error, "memberNames");
      }
    });
  });
}
