/** Connects to processes that serve etcd's API. */
import { TestClient } from "../../support/etcd/client.ts";
import { until } from "../../../../../tests/support/waiting.ts";

/** Waits until the server is healthy. */
export async function connect(port: number): Promise<TestClient & Disposable> {
  await until(() =>
    fetch(`http://127.0.0.1:${port}/health`)
      .then(async (it) => (await it.text()).includes("true"), () => false), {
    everyMs: 50,
  });
  const client = new TestClient(port);
  return Object.assign(client, { [Symbol.dispose]: () => client.close() });
}
