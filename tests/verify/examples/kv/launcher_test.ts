import { existsSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import { Launcher } from "../../../support/e2e/examples/kv/launcher.ts";
import { buildProgram } from "../../../support/e2e/examples/kv/program.ts";
import { freeRange } from "../../../support/ports.ts";
import { temporaryDirectory } from "../../../support/temporary_directory.ts";
import { until } from "../../../support/waiting.ts";

describe("The launcher of the key-value example", () => {
  it("leaves members that stop gracefully if it is killed, although nothing reads their logs", async () => {
    const data = temporaryDirectory();
    const [port, flags] = [await freeRange(6), [`--data=${data}`]];
    const launcher = Launcher.start(buildProgram(), port, flags);
    await launcher.untilReady();
    await launcher.signal("SIGKILL");
    const markers = [1, 2, 3].map((id) => join(data, `member-${id}`, "closed"));
    await until(() => markers.every((path) => existsSync(path)));
  });
});
