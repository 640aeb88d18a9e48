import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { startMember } from "@balsa/raft/member";
import { MemoryNetwork } from "@balsa/raft/testing";
import { Accounts } from "../../../docs/guides/accounts.ts";
import { temporaryDirectory } from "../../support/temporary_directory.ts";

it("docs/guides/accounts.ts applies each command once across a restart", async () => {
  const directory = temporaryDirectory();
  for (const balance of [40, 80]) {
    await using member = await startMember({
      id: 1,
      members: ["host-1:1"],
      directory,
      machine: new Accounts(`${directory}/accounts.db`),
      transport: new MemoryNetwork().transport(),
    });
    await member.propose({ name: "Ada", amount: 40 });
    assertEquals(await member.read("Ada"), balance);
  }
});
