/** Uses the dashboard in a browser, behind an nginx that rewrites `Host`. */
import { assertEquals } from "@std/assert";
import { it } from "node:test";
import { adminApp } from "@balsa/raft/admin";
import { startTestCluster } from "@balsa/raft/testing";
import { TOKEN } from "../../support/admin/cluster.ts";
import { confirm, enterToken, useBrowser } from "../../support/e2e/browser.ts";
import { startNginxWith } from "../../support/e2e/nginx.ts";
import { defineLinks } from "../../support/machines/define/links.ts";
import { freeAddress } from "../../support/ports.ts";
import { requires } from "../../support/requires.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

const { browser } = useBrowser();

it(
  "the buttons work behind a bare proxy_pass",
  requires("browser", "nginx"),
  async () => {
    await using cluster = await startTestCluster(defineLinks(1), { size: 1 });
    const member = await cluster.leader();
    await member.commands.add({ post: "https://blog.example" });
    const app = adminApp(member, { token: TOKEN });
    const posts: unknown[] = [];
    await using server = Deno.serve(
      { hostname: "127.0.0.1", port: 0, onListen() {} },
      async (request) => {
        const { headers, method } = request;
        const sent = ["host", "origin", "sec-fetch-site"]
          .map((name) => headers.get(name));
        const response = await app.fetch(request);
        if (method === "POST") posts.push([...sent, response.status]);
        return response;
      },
    );
    const upstream = `127.0.0.1:${server.addr.port}`;
    const address = await freeAddress();
    await using _nginx = await startNginxWith(
      temporaryDirectory(),
      address,
      `listen ${address}; location / { proxy_pass http://${upstream}; }`,
    );
    // Browsers send `Sec-Fetch-Site` to loopback addresses, so reach nginx under
    // an ordinary name, by making it the browser's proxy.
    await using context = await browser().newContext({
      proxy: { server: `http://${address}` },
    });
    const page = await context.newPage();
    const origin = "http://admin.example";
    await page.goto(origin);
    await enterToken(page, TOKEN);

    await page.getByRole("link", { name: "Data" }).click();
    await page.getByRole("button", { name: 'Delete links["post"]' }).click();
    await confirm(page);
    await page.getByRole("link", { name: "Overview" }).click();
    await page.getByRole("button", { name: "Add a member" }).click();
    await page.locator("dialog [name=address]").fill("new:1");
    await confirm(page);
    const accepted = [upstream, origin, null, 200];
    assertEquals(posts, [accepted, accepted]);
  },
);
