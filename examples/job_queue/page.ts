/// <reference lib="dom" />
/** The script of the live page. `deno task build:queue:page` bundles it. */
import { connect, isRaftError } from "@balsa/raft/client";
import type { newQueue } from "./machine.ts";

const $ = (id: string) => document.getElementById(id) as HTMLInputElement;
const showError = (text: string) => $("error").textContent = text;
const describe = (error: unknown) =>
  isRaftError(error, "unreachable")
    ? "No member responds."
    : (error as Error).message;
const NO_JOB = "No job is ready. Add one first.";

// With the other members' URLs, the page outlives the member that served it.
const origins: string[] = await (await fetch("/origins")).json();
const queue = connect<typeof newQueue>(
  [...new Set([location.origin, ...origins])].map((url) => `${url}/rpc`),
);

function onClick(id: string, action: () => Promise<unknown>) {
  $(id).disabled = false;
  $(id).onclick = async () => {
    // With `disabled`, the button would lose the keyboard focus.
    if ($(id).ariaDisabled) return;
    $(id).ariaDisabled = "true";
    showError("");
    await action().catch((error) => showError(describe(error)));
    $(id).ariaDisabled = null;
  };
}

// The key survives a failure, so trying again cannot add the job twice.
const newKey = () => crypto.getRandomValues(new Uint32Array(4)).join("-");
let idempotencyKey = newKey();
$("body").oninput = () => {
  idempotencyKey = newKey();
  showError("");
};
onClick("add", async () => {
  await queue.commands.add({ body: $("body").value }, { idempotencyKey });
  idempotencyKey = newKey();
});
onClick("finish", async () => queue.commands.ack(await claim()));
onClick("abandon", () => claim({ visibilityMs: 2_000 }));

// Unlike a worker, a button must not wait for a job that someone adds later.
async function claim(options: { visibilityMs?: number } = {}) {
  const job = await queue.commands.claim(options);
  if (job === null) throw new Error(NO_JOB);
  return job;
}

// A live query fails over by itself, but ends if no member answers for 10 s.
async function follow<T>(results: AsyncIterable<T>, show: (result: T) => void) {
  try {
    for await (const result of results) {
      // Once an outage has ended, the errors that it caused are out of date.
      if ($("outage").textContent) showError("");
      $("outage").textContent = "";
      show(result);
    }
  } catch (error) {
    $("outage").textContent = `Reconnecting… ${describe(error)}`;
    setTimeout(follow, 1_000, results, show);
  }
}

follow(queue.live.stats(), (counts) => {
  for (const [status, n] of Object.entries(counts)) $(status).value = `${n}`;
  if (counts.ready > 0 && $("error").textContent === NO_JOB) showError("");
});
follow(queue.live.list({ status: "ready", limit: 10 }), ({ entries }) => {
  $("jobs").innerText = entries.map(([id, job]) => `${id}: ${job.body}`).join(
    "\n",
  );
});
