import { describe, it } from "node:test";
import { assertEquals, assertStringIncludes } from "@std/assert";
import * as z from "zod";
import { simulate } from "@balsa/raft/simulator";
import { Journal } from "../../../support/host/machines.ts";

function release(...commands: string[]): () => Journal {
  return () =>
    Object.assign(new Journal(), {
      command: z.enum(commands),
      commandVersion: commands.length,
    });
}

describe("a simulated upgrade of a machine class", () => {
  const run = (command: string) =>
    simulate({
      seed: 1,
      machine: release("old"),
      upgrade: release("old", "new"),
      next: () => ({ type: "command", command }),
    });

  it("passes with a command that both releases accept", async () => {
    assertEquals((await run("old")).failure, undefined);
  });

  it("fails with a command that the old release refuses", async () => {
    const { failure } = await run("new");
    assertStringIncludes(
      failure?.message ?? "",
      "its release refuses the command",
    );
  });
});
