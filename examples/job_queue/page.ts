/// <reference lib="dom" />
/** The script of the live page. `deno task build:queue:page` bundles it. */
import { connect } from "@balsa/raft/client";
import type { newQueue } from "./machine.ts";
import { claimNext } from "./worker.ts";

/** How each event changes the numbers. */
const CHANGES = {
  added: { ready: 1 },
  claimed: { ready: -1, claimed: 1 },
  expired: { claimed: -1, ready: 1 },
  done: { claimed: -1, done: 1 },
  dead: { claimed: -1, dead: 1 },
};

const $ = (id: string) => document.getElementById(id) as HTMLInputElement;
const report = (error: unknown) => $("error").textContent = `${error}`;

// With the other members' URLs, the page outlives the member that served it.
const origins: string[] = await (await fetch("/origins")).json();
const queue = connect<typeof newQueue>(
  [...new Set([location.origin, ...origins])].map((url) => `${url}/rpc`),
);

function onClick(id: string, action: () => Promise<unknown>) {
  $(id).disabled = false;
  $(id).onclick = async () => {
    $(id).disabled = true;
    await action().then(() => report(""), report);
    $(id).disabled = false;
  };
}

// The key survives a failure, so trying again cannot add the job twice.
const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
let idempotencyKey = newKey();
$("body").oninput = () => idempotencyKey = newKey();
onClick("add", async () => {
  await queue.commands.add({ body: $("body").value }, { idempotencyKey });
  idempotencyKey = newKey();
});
onClick("finish", async () => queue.commands.ack(await claimNext(queue)));
onClick("abandon", () => claimNext(queue, { visibilityMs: 2_000 }));

async function follow() {
  const { cursor, ...counts } = await queue.queries.stats();
  for (const [stage, n] of Object.entries(counts)) $(stage).value = `${n}`;
  report("");
  for await (const { event } of queue.watch({ after: cursor })) {
    for (const [stage, n] of Object.entries(CHANGES[event.type])) {
      $(stage).value = `${Number($(stage).value) + n}`;
    }
    const item = document.createElement("li");
    item.className = event.type;
    item.textContent = `Job ${event.id} ${event.type}`;
    $("events").prepend(item);
    $("events").children[100]?.remove();
  }
}

// The feed fails over by itself, but a tab that has slept may have to start over.
while (true) {
  await follow().catch(report);
  await new Promise((resolve) => setTimeout(resolve, 1_000));
}
