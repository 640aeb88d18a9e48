/** Tests servers whose members connect over WebSockets on their admin ports. */
import { assertEquals } from "@std/assert";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { balsa } from "../../../../../tests/support/cli/run.ts";
import { CA, HOSTS } from "../../../../../tests/support/certificates.ts";
import { freeAddress } from "../../../../../tests/support/ports.ts";
import { temporaryDirectory } from "../../../../../tests/support/temporary_directory.ts";
import { get, put } from "../../support/e2e/gateway.ts";
import { startProgram } from "../../support/e2e/program.ts";

for (const s of ["", "s"]) {
  it(`--transport websocket serves members and operators on one port, over ws${s}://`, async (t) => {
    const folder = temporaryDirectory();
    const file = (name: string, text: string) => {
      writeFileSync(join(folder, name), text);
      return `--${name}=${join(folder, name)}`;
    };
    const trust = s ? [file("ca", CA)] : [];
    const credentials = s
      ? [
        file("http-tls-cert", HOSTS.host.cert),
        file("http-tls-key", HOSTS.host.key),
        file("secret-file", crypto.randomUUID()),
      ]
      : [];
    const urlOf = (http: string) => `ws${s}://${http}/any/path`;
    const serve = (id: number, http: string, ...flags: string[]) =>
      startProgram([
        ...[
          "serve",
          `--id=${id}`,
          `--http=${http}`,
          `--members=${id}=${urlOf(http)}`,
        ],
        ...["--transport=websocket", `--data=${join(folder, `${id}`)}`],
        ...[...trust, ...credentials, ...flags],
      ]);
    const [one, other] = [await freeAddress(), await freeAddress()];
    // A member that lists only itself admits others only with --join.
    const alone = serve(1, one);
    const options = s ? { ca: CA } : {};
    await alone.line(/^ready/);
    await put(alone, "a", "0", options);
    await alone.signal("SIGTERM");
    const first = serve(1, one, "--join");
    const second = serve(2, other, "--join");
    t.after(() =>
      Promise.all([first, second].map((it) => it.signal("SIGKILL")))
    );
    await Promise.all([first, second].map((it) => it.line(/^ready/)));
    const value = "v".repeat(200_000);
    await put(first, "a", value, options);
    const { code, err } = await balsa(
      "add",
      `2=${urlOf(other)}`,
      `--endpoint=http${s}://${one}`,
      ...trust,
    );
    assertEquals(code, 0, err);
    assertEquals(await get(second, "a", options), value);
    for (const server of [second, first]) {
      const ended = await server.signal("SIGTERM");
      assertEquals(ended.code, 0, ended.err);
    }
  });
}
