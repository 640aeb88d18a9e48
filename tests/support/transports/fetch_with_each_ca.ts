/** Requests a URL once with each CA of a JSON list, and prints the results. */
import process from "node:process";
import { fetchWithCa } from "../../../src/http/fetch_with_ca.ts";

const [url = "", list = "[]"] = process.argv.slice(2);
for (const ca of JSON.parse(list)) {
  const response = await fetchWithCa(url, { ca: ca ?? undefined })
    .catch(() => undefined);
  console.log(await response?.text() ?? "refused");
}
