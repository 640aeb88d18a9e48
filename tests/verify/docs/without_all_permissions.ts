/** The `main.ts` that operations_test.ts runs with the documented permissions. */
import { defineMachine } from "../../../mod.ts";
import { adminApp } from "../../../src/admin/mod.ts";
import { startMember } from "../../../src/member/mod.ts";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { increment: { run: (state) => ++state.total } },
});

/** Writes to a new member, and fails if it reports a missing permission. */
export async function runMember(address: string): Promise<void> {
  const member = await startMember({
    address,
    members: [address],
    directory: "DIR",
    machine: newCounter(),
  });
  try {
    await member.commands.increment();
    const ready = await adminApp(member).request("/readyz");
    if (!ready.ok) throw new Error(await ready.text());
    for (const { code, message } of member.problems()) {
      if (code === "memoryUnknown" || code === "diskUnmonitored") {
        throw new Error(message);
      }
    }
  } finally {
    await member.stop();
  }
}
