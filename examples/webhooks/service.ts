/**
 * One member of the webhook service: `service.ts HOST RAFT_PORT HTTP_PORT`.
 *
 * `logIn` mails the user a link with a signed token, and `authorize` turns that
 * token into the `caller`. The task creates the token, so it is in no log or
 * backup. Only operators can call the commands that `expose` leaves out.
 */
import process from "node:process";
import { parseListenAddress } from "@balsa/raft";
import { adminApp } from "@balsa/raft/admin";
import {
  drainable,
  exitWithError,
  shutDownOnSignal,
  startMember,
} from "@balsa/raft/member";
import { rpcApp } from "@balsa/raft/rpc";
import { Hono } from "hono";
import { sign, verify } from "hono/jwt";
import { newWebhooks } from "./machine.ts";
import { work } from "./work.ts";

const [host = "", raftPort, httpPort] = process.argv.slice(2);
const { MEMBERS = "", RAFT_SECRET, ADMIN_TOKEN, LOGIN_SECRET } = process.env;
if (!LOGIN_SECRET) throw new Error("LOGIN_SECRET is not set");

const member = await startMember({
  address: `${host}:${raftPort}`,
  clientAddress: `http://${host}:${httpPort}`,
  members: MEMBERS.split(","),
  secret: RAFT_SECRET,
  directory: `webhooks-data/${raftPort}`,
  machine: newWebhooks(),
}).catch(exitWithError);

work(member, {
  fetch,
  async mailLink(email, caller) {
    const exp = Math.floor(Date.now() / 1000) + 3600;
    const token = await sign({ sub: caller, exp }, LOGIN_SECRET, "HS256");
    // In production, call your mail provider instead.
    console.log(`To ${email}: https://hooks.example/#${token}`);
  },
}).catch(exitWithError);

const rpc = rpcApp(member, {
  expose: ["logIn", "publish", "deliveries"],
  authorize({ name, request }) {
    if (name === "logIn") return "guest";
    const token = request.headers.get("authorization")?.split(" ")[1] ?? "";
    return verify(token, LOGIN_SECRET, "HS256")
      .then(({ sub }) => String(sub), () => undefined);
  },
});

const app = new Hono()
  .route("/admin", adminApp(member, { token: ADMIN_TOKEN }))
  .route("/rpc", rpc);
const { hostname, port } = parseListenAddress(`${host}:${httpPort}`);
const server = Deno.serve({ hostname, port }, drainable(app.fetch));
shutDownOnSignal(member, { server });
