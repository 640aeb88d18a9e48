/**
 * Opens a data directory that release 4ddac5e of the KV server has written. It
 * contains a snapshot and later log entries. All later releases must be able to
 * continue from such a directory, so never change these bytes.
 */
import { Buffer } from "node:buffer";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { it } from "node:test";
import { gunzipSync } from "node:zlib";
import { assertEquals } from "@std/assert";
import { RaftHost } from "../../../src/host/raft_host.ts";
import { KvMachine } from "../../../src/machines/kv/mod.ts";
import { WalStorage } from "../../../storage/wal/mod.ts";
import { MemoryNetwork } from "../../../transports/memory.ts";

/** The compressed JSON object of all files, each in hexadecimal digits. */
const FILES = `
H4sIAAAAAAACA+2d244jtxGG30XXG7uKdaTfhkfEgGEH2AUCI8i7B2yJM6PT7szOVYD6BEHdYh+q
flaT7Kv/Pye4Bn/5d/nj9NuJEyM3IUaxtQXp3D4TJMk+PedGzCiDUT0X45I1dcgyyuilAN5cGPh6
Vy8/plObsoqOhoxoLlW48WRjOh9jMFkq1dcgb4M+/zSpqK22ployl5nmzfFPztv4cT9vjoAO589k
B0dPgDoJKZGlQXD5IhVCysRkhHAcj0Wg8ayl7SxSP1+9lMTVLe0ot6J3WRD7dGPKkIkyYr60p/dl
ca/8bfuOTNr5jzwQSutj3xno8RVrZVaoMF3M2Rv7pZ1+MrJ08wuAqVz6AosoG1s2UFEyMDFW0qpi
WVFRxVRRm4kKk04dKqoq5pczeJqKNhVFI5VpO2+/lGIV86mAO6/bEt3x9tkaj6l1JmxS56d75K7n
y/TZK5dd8e9W9ElP/byOxraeyPfpKJd0ZiNxKFsnkMdR5T6bZ4Z1eB3FP63jXfZUCYahM39QR36q
Y32njulKRz7GtXdXpF1Gw+TiDm1upfYoeRsXpW5zEJOIL9U/reRd/pbWAGdC8kEl5ZmS2F6UpDdK
6jH2N11qypWeN8ptrXaqnGcZOMrWAuzJ0+sERTuYcivc66e1usswS+LJ4jw/qJU+04ouLc7KRuo6
7Wj9bg3yUXGkclWJS+Fsycj4nbWYXrLgOXlu/cAfR4s145iilQxSHunT+t6pwq2OWbwTflBfe1qL
/lKL6Y2iomZJUceqRWNjbdyNsIAkXbPly8h3qeXKjtJH2RpAfnxHJxggOU9QljTl0xrdZVYgD6rT
uX5QI39ag+ldI5++1tB6kt9U3nXLd2rvdUXiFV6LilS3blCerJVs5G5zJix11FQ+reudGh288Fri
lQ/qmp/qig91ZW06D1VZh6L247/1TE9LKjrN1nxiSUlR+Zi3H1SorskENRtPvl2Brktk6mmrBvVx
jFYhJfGpqc4M1D+tan62As37jsnRMo19Z2iPrzgyW68+c9UkRaf1D/ZKedYryg9np7Uech2aNKse
o8WPVk6rT3y9zXgq/N0VA12dj4TX4/EPzuabs9Pj0TyPy6TFk9rsvBWE/lgJtbxUTcWcsAN/uu/v
FMdEoyJ0+Wjf1Wd9x/xTa93V5sezdbNKu5oTjiNszaGk+Zhh7/6BZ9rvJ73DHIiytYXxZKUC7thJ
B+cVJn1a+zvF2kwdi2eBD2rfno5m9mClkn5qpaLHTHF+k3vnWmWPbF2pkeW5FYT5ZB7uierwkvos
YGafVrg9G9luX7r3ne9ezi89UNGcCkEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQ
BEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEEQBEHw/8Xpy6n98dfX
0U+/nTgxchNiZOHB/OLGOXv2Wprn3IgZZTCq52JcsqYOWUYZvZRb17zarn1W72wLL154mkpN1fD0
5fR7H39++/3b31fRiK2t7d03EyTJPn8YzY+4+A8fDt7tcKceJXniRvP05fT1z/Kvr//869vXX/HX
mxPzP/CX1XwdJPGQlxwlMw6h/lHJ0rZZJMiA3hwBHc6fyQ6OngB1ElIiS4Pg8kUqhMu/lmwZz67j
sQg0nrW0kqByS0Z6vh8P0rZ9uoGw1WwuVF0OC9Rl1EiKaSwTRqNtf2kEBNkVczJcTsQA6FoA87IV
P/YPg861xY0rr61t2Xm4DO9qIOhFq2urKxtHt1dTyQRHzijX9pzbWvLelFMccRlgSsmleuU0CZZu
6zrbYrrMXAiSTBegQwPEAt0L9Bcz756qz0LFfRm7vlFBq+lRfJcCFKySFUcrniBlxwbLchT5bGm5
PDfTef9sFbsSXkbnr2bxS6n1z1zxyatN5lsT71WZ16bL10bLgGBa09x2wkZpbhthvlgH74gRobc5
axNPQK5H9hcj4RXt1d7lmR/ghbpPZ+BXg2KwlfO2Jt7HVqU6cagLCBgwllLrLF07ltyHaG7beBN2
DW5cmDqWWUihd7fTf/8HqUyYv6yEAAA=`;

function unpack(directory: string): void {
  const json = gunzipSync(Buffer.from(FILES, "base64")).toString();
  for (const [name, hex] of Object.entries(JSON.parse(json))) {
    const path = join(directory, name);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, Buffer.from(`${hex}`, "hex"));
  }
}

it("a member continues from the data directory of release 4ddac5e", async () => {
  const directory = mkdtempSync(join(tmpdir(), "balsa-release-"));
  unpack(directory);
  const host = await RaftHost.start({
    deployment: "golden",
    storage: new WalStorage({ directory, segmentBytes: 16_384 }),
    transport: new MemoryNetwork().transport(),
    tickMs: 10,
  });
  try {
    const machine = new KvMachine();
    const group = await host.startGroup({ group: 1, id: 1, machine });
    const answer = await group.read({ type: "list", prefix: "" });
    const items = answer.type === "list" ? answer.items : [];
    assertEquals(
      items.map(({ key, lease, revision, value }) =>
        [key, `${Buffer.from(value)}`, revision, lease] as const
      ),
      [
        ["/locks/door", "ada", 7, 2],
        ["a", "three", 9, 0],
        ["c", "1", 8, 0],
        ["d", "2", 8, 0],
        ["leased", "leased", 6, 1],
        ["once", "second", 10, 0],
      ],
    );
    // The write was applied before, so it returns its first result.
    const value = new TextEncoder().encode("second");
    const repeated = await group.session("shop")
      .propose({ type: "put", key: "once", value }, { sequence: 2 });
    assertEquals(repeated.result, { type: "put", revision: 10 });
    const { result } = await group.propose({ type: "delete", key: "a" });
    assertEquals(result, { type: "delete", revision: 11, deleted: true });
  } finally {
    await host.stop();
    rmSync(directory, { recursive: true, force: true });
  }
});
