/** A stand-in for jsr.io that accepts packages from `deno publish`. */
import { execFileSync } from "node:child_process";
import { createHash } from "node:crypto";
import { globSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { Hono } from "hono";
import { temporaryDirectory } from "../temporary_directory.ts";

/** Starts a registry, whose address belongs in `JSR_URL`. */
export function startRegistry(): Deno.HttpServer<Deno.NetAddr> {
  const files = new Map<string, string>();
  const app = new Hono()
    .post("/api/scopes/:scope/packages/:name/versions/:version", async (c) => {
      const tarball = await c.req.raw.bytes();
      for (const [path, text] of unpack(tarball)) files.set(path, text);
      return c.json({ id: "1", status: "success" });
    })
    .get("/api/scopes/:scope/packages/:name", (c) => c.json({}))
    .get("*", (c) => {
      const file = files.get(c.req.path);
      if (file === undefined) return c.notFound();
      return c.body(new TextEncoder().encode(file));
    });
  return Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen() {} },
    app.fetch,
  );
}

/** Returns the sources and the metadata of a package by their URL paths. */
function unpack(tarball: Uint8Array): Map<string, string> {
  const cwd = temporaryDirectory();
  execFileSync("tar", ["-xz"], { cwd, input: tarball });
  const { exports, name, version } = JSON.parse(
    readFileSync(join(cwd, "deno.json"), "utf8"),
  );
  const files = new Map<string, string>();
  const manifest: Record<string, object> = {};
  for (const path of globSync("**", { cwd })) {
    if (!statSync(join(cwd, path)).isFile()) continue;
    const bytes = readFileSync(join(cwd, path));
    const hash = createHash("sha256").update(bytes).digest("hex");
    manifest[`/${path}`] = { size: bytes.length, checksum: `sha256-${hash}` };
    files.set(`/${name}/${version}/${path}`, bytes.toString());
  }
  const versions = { [version]: {} };
  return files
    .set(`/${name}/meta.json`, JSON.stringify({ versions }))
    .set(
      `/${name}/${version}_meta.json`,
      JSON.stringify({ exports, manifest }),
    );
}
