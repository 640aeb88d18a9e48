/** Imitates DNS rebinding. `fetch` cannot set the `Host` header. */
import { get } from "node:http";

/** Returns the status of the response. */
export function askAsForeignHost(url: string): Promise<number | undefined> {
  const headers = { host: "evil.example", connection: "close" };
  const signal = AbortSignal.timeout(60_000);
  return new Promise((resolve, reject) => {
    get(url, { headers, signal }, (response) => {
      resolve(response.resume().statusCode);
    }).on("error", reject);
  });
}
