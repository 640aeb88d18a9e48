import { assertEquals, assertInstanceOf } from "@std/assert";
import { RaftError } from "@balsa/raft";

/** Makes calls that fail, and asserts that each error's stack names its caller. */
export async function assertStacksNameCallers(
  calls: Readonly<Record<string, () => Promise<unknown>>>,
): Promise<void> {
  const anonymous: string[] = [];
  async function applicationCode(name: string, call: () => Promise<unknown>) {
    let error: unknown;
    try {
      await call();
    } catch (thrown) {
      error = thrown;
    }
    assertInstanceOf(error, RaftError, `${name}: ${error}`);
    if (!error.stack?.includes("applicationCode")) anonymous.push(name);
  }
  await Promise.all(
    Object.entries(calls).map(([name, call]) => applicationCode(name, call)),
  );
  assertEquals(anonymous, []);
}
