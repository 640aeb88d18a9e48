/**
 * The Worker of the app in `objects.ts`.
 *
 * @module
 */
import { durableGroup } from "../../../../src/durable_object/mod.ts";
import { newNotes, ONCE } from "./notes.ts";

interface Env {
  readonly MEMBER: {
    getByName(name: string, options: { locationHint: string }): Member;
  };
  readonly OPTIONS: { readonly members: readonly string[] };
}

const group = durableGroup((env: Env) => ({
  machine: newNotes,
  ...env.OPTIONS,
}));

export class Member extends group.Member {
  async snapshot(): Promise<void> {
    await (await this.member()).snapshot();
  }

  async backUp(): Promise<Uint8Array<ArrayBuffer>> {
    const backup = await (await this.member()).backup();
    return await new Response(ReadableStream.from(backup.chunks())).bytes();
  }

  async read(): Promise<unknown> {
    const { queries } = await this.member();
    const { timeoutMs } = ONCE;
    return {
      rows: await queries.notes(undefined, { timeoutMs }),
      facts: await queries.timers(undefined, { timeoutMs }),
    };
  }
}

export default {
  /** Serves `/CALL`, and `/CALL/NAME` for the calls to one object. */
  async fetch(request: Request, env: Env): Promise<Response> {
    const [, call, name = ""] = new URL(request.url).pathname.split("/");
    const object = () =>
      env.MEMBER.getByName(name, { locationHint: name.slice(0, 4) });
    const { commands } = group.connect(env);
    const wait = { timeoutMs: ONCE.timeoutMs };
    switch (call) {
      case "add":
        await commands.add(await request.json(), wait);
        return Response.json(null);
      case "remind":
        return Response.json(await commands.remind("objects", ONCE));
      case "cancel":
        return Response.json(await commands.cancel(null, wait));
      case "read":
        return Response.json(await object().read());
      case "snapshot":
        await object().snapshot();
        return Response.json(null);
      case "backUp":
        return new Response(await object().backUp());
      default:
        return await group.fetch(request, env);
    }
  },
};
