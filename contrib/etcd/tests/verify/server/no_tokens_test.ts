/** Tests what a server without tokens and without `--insecure` allows. */
import { assertMatch } from "@std/assert";
import { it } from "node:test";
import { exchange } from "../../../../../tests/support/raw_client.ts";
import { freePorts } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

const OK = /^HTTP\/1.1 200/;
const REFUSED = /^HTTP\/1.1 403.*--admin-token-file/s;

for (const host of ["127.0.0.1", "0.0.0.0"]) {
  it(`A server on ${host} without tokens serves keys, but no admin requests`, async () => {
    const [raft, http = 0, etcd = 0] = await freePorts(3);
    const member = startProgram([
      ...["serve", "--id", "1", "--members", `1=127.0.0.1:${raft}`],
      ...["--data", temporaryDirectory(), "--advertise", `127.0.0.1:${http}`],
      ...["--http", `${host}:${http}`, "--etcd", `${host}:${etcd}`],
    ], { env: { BALSA_INSECURE: "false" } });
    const ask = (port: number, line: string, name = "127.0.0.1") =>
      exchange(
        { address: { host: "127.0.0.1", port } },
        `${line} HTTP/1.1\r\nHost: ${name}\r\nConnection: close\r\n\r\n`,
      );
    try {
      await put(member, "a", "1");
      for (
        const [port, line, expected] of [
          [http, "GET /members", REFUSED],
          [http, "GET /backup", REFUSED],
          [http, "GET /groups/1/backup", REFUSED],
          [http, "POST /members", REFUSED],
          [http, "POST /groups", REFUSED],
          [etcd, "POST /v3/maintenance/status", OK],
          [etcd, "POST /v3/maintenance/snapshot", REFUSED],
          [etcd, "POST /v3/cluster/member/remove", REFUSED],
        ] as const
      ) assertMatch(await ask(port, line), expected);
      for (const port of [http, etcd]) {
        assertMatch(
          await ask(port, "GET /metrics", "kv.default.svc"),
          host === "0.0.0.0" ? OK : / 403 .*Host header/s,
        );
      }
    } finally {
      await member.signal("SIGKILL");
    }
  });
}
