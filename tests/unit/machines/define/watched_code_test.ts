import { it } from "node:test";
import { assertEquals } from "@std/assert";
import * as z from "zod";
import { defineMachine, Table } from "../../../../mod.ts";
import {
  createCallSlot,
  getCallSlots,
} from "../../../../src/util/running_call.ts";
import { Leader } from "../../../support/machines/define/support.ts";

it("The watchdog can name the handlers, schemas and migrations of a machine", async () => {
  const slot = createCallSlot();
  const names = new Set<string | undefined>();
  const record = () => {
    const [name] = String.fromCharCode(...slot.name).split("\0");
    return names.add(slot.busyMs[0] === 0 ? "unwatched" : name);
  };
  const state = {
    users: new Table({
      key: z.int(),
      row: z.object({ age: z.int() }).refine(record),
      indexes: { byAge: { on: ["age"] } },
    }),
  };
  const users = (row: { age: number }) => record() && row;
  const { own } = getCallSlots();
  getCallSlots().own = slot;
  try {
    const leader = new Leader(defineMachine({
      state,
      commands: {
        add: {
          input: z.int().refine(record),
          run({ users }, age) {
            users.set(age, { age });
          },
        },
      },
    }));
    leader.call("add", 1);
    await leader.restart(
      defineMachine({
        state,
        commands: {},
        version: 2,
        migrations: { 2: { users } },
      }),
    );
    leader.check();
  } finally {
    getCallSlots().own = own;
  }
  assertEquals(
    [...names],
    [
      "the input schema of add",
      "add",
      "migrations[2].users",
      "the schema of state.users",
    ],
  );
});
