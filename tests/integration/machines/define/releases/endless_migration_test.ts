import { it } from "node:test";
import * as z from "zod";
import { defineMachine, Table } from "../../../../../mod.ts";
import {
  Leader,
  limitTime,
} from "../../../../support/machines/define/support.ts";
import { assertMentions } from "../../../../support/messages.ts";
import { present } from "../../../../support/present.ts";

const state = {
  users: new Table({
    key: z.int(),
    row: z.object({ age: z.int() }),
    indexes: { byAge: { on: ["age"] } },
  }),
};

it("A migration that never returns is stopped while an index is built, and reported", async () => {
  const leader = new Leader(defineMachine({
    state,
    commands: {
      fill: {
        run: ({ users }) => [1, 2, 3].forEach((age) => users.set(age, { age })),
      },
    },
  }));
  leader.call("fill");
  const users = (row: { age: number }) => {
    while (row.age === 2);
    return row;
  };
  const migrations = { 2: { users } };
  const machine = defineMachine({
    state,
    commands: {},
    version: 2,
    migrations,
  })();
  limitTime(machine);
  await leader.restart(() => machine);
  assertMentions(present(leader.check()), "was stopped", "--key=2");
});
