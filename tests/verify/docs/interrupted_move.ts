/** `NAME FROM TO STEP`: begins to move a group, and dies when it reaches a step. */
import process from "node:process";
import { moveGroup } from "@balsa/raft/admin";

const [name = "", from = "", to = "", step = ""] = process.argv.slice(2);
const headers = { authorization: `Bearer ${process.env["ADMIN_TOKEN"]}` };
await moveGroup(name, {
  from: { url: from, headers },
  to: { url: to, headers },
  progress(text) {
    if (text.startsWith(step)) process.exit(0);
  },
});
throw new Error(`The move has no step "${step}"`);
