/** A group with an admin app and backups in R2, as `docs/deployment/edge.md` describes them. */
import { adminApp, scheduleBackups } from "../../../src/admin/mod.ts";
import { durableGroup } from "../../../src/durable_object/mod.ts";
import { newStore } from "./operations_machine.ts";

interface Env {
  readonly MEMBER: {
    getByName(name: string, options: { locationHint: string }): Member;
  };
  readonly BACKUPS: {
    put(name: string, value: Blob): Promise<unknown>;
    get(name: string): Promise<{ readonly body: ReadableStream }>;
    list(): Promise<{ readonly objects: readonly { key: string }[] }>;
  };
  readonly OPTIONS?: object;
}

const group = durableGroup((env: Env) => ({
  members: ["weur", "enam", "wnam"],
  machine: newStore,
  ...env.OPTIONS,
}));

export class Member extends group.Member {
  async backUp(name: string): Promise<void> {
    const backup = await (await this.member()).backup();
    const stream = ReadableStream.from(backup.chunks());
    await this.env.BACKUPS.put(name, await new Response(stream).blob());
  }

  async schedule(): Promise<void> {
    void scheduleBackups(await this.member(), {
      everyMs: 1_000,
      to: async (name, stream) =>
        this.env.BACKUPS.put(name, await new Response(stream).blob()),
    });
  }

  override async fetch(request: Request): Promise<Response> {
    if (request.headers.has("upgrade")) return await super.fetch(request);
    const options = request.headers.has("authorization")
      ? { token: "t".repeat(32) }
      : {};
    const app = adminApp(await this.member(), options);
    return await app.fetch(request);
  }
}

/** Responds with the result of a call, or with the message of its error. */
async function respond(call: Promise<unknown>): Promise<Response> {
  return Response.json(await call.catch(({ message }) => message) ?? null);
}

export default {
  async fetch(request: Request, env: Env): Promise<Response> {
    const [, route, name = ""] = new URL(request.url).pathname.split("/");
    const object = env.MEMBER.getByName("weur", { locationHint: "weur" });
    const { commands, removeMember } = group.connect(env);
    switch (route) {
      case "store": {
        const [bytes, options] = await request.json();
        return await respond(commands.store(bytes, options));
      }
      case "remove": {
        const [member, options] = await request.json();
        return await respond(removeMember(member, options));
      }
      case "backUp":
        return await respond(object.backUp(name));
      case "schedule":
        return await respond(object.schedule());
      case "bucket": {
        if (name !== "") {
          return new Response((await env.BACKUPS.get(name)).body);
        }
        const { objects } = await env.BACKUPS.list();
        return Response.json(objects.map(({ key }) => key));
      }
      case "raft":
        return await group.fetch(request, env);
      default:
        return await object.fetch(request);
    }
  },
};
