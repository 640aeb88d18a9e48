// A replicated counter with three members. Their data is in ./counter-data.
import { defineMachine } from "@balsa/raft";
import { startMember } from "@balsa/raft/member";
import * as z from "zod";

const newCounter = defineMachine({
  state: { total: 0 },
  commands: { add: { input: z.int(), run: (state, n) => state.total += n } },
  queries: { total: (state) => state.total },
});

const members = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
const start = (n: number) =>
  startMember({
    address: members[n],
    members,
    directory: `counter-data/${n}`,
    machine: newCounter(),
  });
const [one, two, three] = await Promise.all([start(0), start(1), start(2)]);

await one.commands.add(20); // through any member
await two.commands.add(22);
console.log(await three.queries.total()); // 42, and 84 if you run it again
await Promise.all([one, two, three].map((member) => member.stop()));
