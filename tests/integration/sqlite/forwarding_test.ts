/** Tests that a forwarded statement runs once, whenever its request arrives. */
import { Buffer } from "node:buffer";
import { describe, it } from "node:test";
import { withVirtualTime } from "../../support/host/virtual_time.ts";
import { present } from "../../support/present.ts";
import { assertValues, openThree } from "./members.ts";

const INSERT = "INSERT INTO t VALUES (?)";

describe("A forwarded statement that reaches the leader late", () => {
  for (const runner of ["leader", "follower"]) {
    it(`is ignored if the ${runner} has already run it`, () =>
      withVirtualTime(async () => {
        await using three = await openThree();
        const { follower } = three;
        await follower.exec("CREATE TABLE t (a)");
        await follower.run(INSERT, [1]);
        const { host } = follower.group;
        const request = host.request.bind(host);
        let deliver: (() => Promise<unknown>) | undefined;
        host.request = (address, name, data, options) => {
          const send = () => request(address, name, data, options);
          const isBatch = Buffer.from(String(data), "base64").includes(INSERT);
          if (!isBatch) return send();
          deliver = send;
          // Without a response, the follower runs the statement itself.
          return runner === "leader" ? send() : new Promise(() => {});
        };
        await follower.run(INSERT, [2]);
        // The leader responds after it has run or dropped the statement.
        await present(deliver)();
        for (const db of three.all) await assertValues(db, [1, 2]);
      }, { realIo: true }));
  }
});
