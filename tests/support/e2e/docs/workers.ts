/** Extracts the program with worker threads from the guide on hosts. */
import { assertEquals, assertExists } from "@std/assert";
import { freePorts } from "../../ports.ts";

/** Writes both files of the program into a directory. */
export async function writeWorkerProgram(directory: string): Promise<void> {
  const text = await Deno.readTextFile("docs/guides/hosts.md");
  const [worker, main, ...others] = [
    ...text.matchAll(/```ts ignore\n(import .*?)```/gs),
  ].map(([, code]) => code);
  assertExists(worker);
  assertExists(main);
  assertEquals(others, []);
  const [port] = await freePorts(1);
  await Deno.writeTextFile(`${directory}/worker.ts`, worker);
  await Deno.writeTextFile(
    `${directory}/main.ts`,
    main.replace("127.0.0.1:7001", `127.0.0.1:${port}`),
  );
}
