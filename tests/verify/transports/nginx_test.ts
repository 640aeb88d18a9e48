/** Runs `HttpTransport` behind nginx, with the configuration of the guide. */
import { assert, assertEquals } from "@std/assert";
import { readFileSync } from "node:fs";
import { it } from "node:test";
import { HttpTransport } from "@balsa/raft/transports/http";
import { startNginxWith } from "../../support/e2e/nginx.ts";
import { startVirtualTime } from "../../support/host/virtual_time.ts";
import { freeAddress } from "../../support/ports.ts";
import { present } from "../../support/present.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";
import { SECRET } from "../../support/transports/link/secret_peer.ts";
import {
  assertRecovers,
  assertStalls,
  findLeader,
  put,
  startProxied,
} from "../../support/transports/proxied_group.ts";
import { until } from "../../support/waiting.ts";

const GUIDE = readFileSync(
  new URL("../../../docs/guides/transports.md", import.meta.url),
  "utf8",
);
const CONFIG = present(/```nginx\n([^`]*grpc_pass[^`]*)```/.exec(GUIDE)?.[1]);
const LISTEN = present(/`listen: "(.+?)"/.exec(GUIDE)?.[1]);
/** About twice nginx's default limit. */
const LARGE = 2_000_000;

async function startGroup(stack: AsyncDisposableStack, config: string) {
  stack.defer(startVirtualTime({ realIo: true }));
  const members = [
    await freeAddress(),
    await freeAddress(),
    await freeAddress(),
  ];
  const hosts = [];
  for (const [at, address] of members.entries()) {
    const listen = await freeAddress();
    const startProxy = async (config: string) =>
      stack.use(
        await startNginxWith(
          temporaryDirectory(),
          address,
          config.replace(/listen \d+/, `listen ${address}`).replace(
            LISTEN,
            listen,
          ),
        ),
      );
    const proxy = await startProxy(config);
    const transport = new HttpTransport({ listen, secret: SECRET });
    const member = stack.use(await startProxied(at + 1, members, transport));
    hosts.push({ member, proxy, startProxy });
  }
  const all = hosts.map(({ member }) => member);
  return { all, hosts, leader: await findLeader(all) };
}

it(
  "the guide's proxy passes large commands and snapshots",
  requires("nginx"),
  async () => {
    await using stack = new AsyncDisposableStack();
    const { all, hosts, leader } = await startGroup(stack, CONFIG);
    const late = present(hosts.find(({ member }) => member !== leader));
    await late.proxy.signal("SIGKILL");
    for (const key of "abcdef") await put(leader, LARGE, key);
    const index = await leader.snapshot();
    await until(() => leader.status().firstIndex > index);
    assert(late.member.status().lastIndex < index);
    await late.startProxy(CONFIG);
    await assertRecovers(all);
    assert(late.member.status().firstIndex > index);
    const found = await late.member.read({ type: "get", key: "a" });
    assertEquals(found.type === "get" && found.item?.value.length, LARGE);
    await put(late.member, LARGE);
  },
);

it(
  "nginx's default body limit is a problem until it is lifted",
  requires("nginx"),
  async () => {
    await using stack = new AsyncDisposableStack();
    const limited = CONFIG.replace(/client_max_body_size.*/, "");
    const { all, hosts, leader } = await startGroup(stack, limited);
    // Restarting the proxies may cause an election, so any outcome is right.
    const settled = Promise.allSettled([put(leader, LARGE)]);
    await assertStalls(all, leader);
    for (const { proxy, startProxy } of hosts) {
      await proxy.signal("SIGKILL");
      await startProxy(CONFIG);
    }
    await settled;
    await put(await findLeader(all), LARGE);
    await assertRecovers(all);
  },
);
