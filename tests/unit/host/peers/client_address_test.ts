import { it } from "node:test";
import { assertEquals } from "@std/assert";
import { startMember } from "@balsa/raft/member";
import { MemoryStorage } from "../../../../storage/memory.ts";
import { MemoryNetwork } from "../../../../transports/memory.ts";
import { Journal } from "../../../support/host/machines.ts";

it("a member advertises its client address unless it is a wildcard", async () => {
  const wildcards = ["0.0.0.0:80", "0:80", "[::]:80", "https://[0::0]/app"];
  const others = ["10.0.0.0:80", "[::1]:80", "http://a/0.0.0.0", "not a URL"];
  // A host may be named like a scheme.
  others.push("http:8000", "https:8443");
  for (const clientAddress of [...wildcards, ...others]) {
    const member = await startMember({
      ...{ address: "a:1", members: ["a:1"], clientAddress },
      storage: new MemoryStorage(),
      transport: new MemoryNetwork().transport(),
      machine: new Journal(),
    });
    const advertised = member.status().members[0]?.clientAddress;
    await member.stop();
    assertEquals(
      advertised,
      others.includes(clientAddress) ? clientAddress : null,
    );
  }
});
