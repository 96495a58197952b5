/**
 * A fake JSR registry on loopback, for the install checks. It implements only what `deno publish`
 * and `jsr:` imports need.
 *
 * @module
 */

import { createHash } from "node:crypto";
import { filesBelow } from "../files.ts";
import { must } from "./npm_form.ts";
import { run } from "../shell.ts";

/** The bearer token that an upload must send. */
export const TOKEN = "dummy";

/** `deno publish` first checks that the package exists. This registry reports that all do. */
const PACKAGE_ROUTE = /^\/api\/scopes\/[\w-]+\/packages\/[\w-]+$/;
const UPLOAD_ROUTE = /^\/api\/scopes\/([\w-]+)\/packages\/([\w-]+)\/versions\/([\w.-]+)$/;

/** A running registry. */
export interface Registry {
  /** The value to set `JSR_URL` to. */
  readonly url: string;
  /** The names of the packages that were published. */
  readonly published: readonly string[];
  /** The path of each request so far. */
  readonly requests: readonly string[];
  stop(): Promise<void>;
}

/** Starts an empty registry, which unpacks its uploads in `scratchFolder`. */
export function startRegistry(scratchFolder: string): Registry {
  // The bodies to serve: each package's files, and the metadata that JSR would generate for it.
  const bodiesByPath = new Map<string, string | Uint8Array<ArrayBuffer>>();
  const published: string[] = [];
  const requests: string[] = [];

  const publish = async (name: string, version: string, tarball: Uint8Array): Promise<void> => {
    const folder = await Deno.makeTempDir({ dir: scratchFolder });
    await Deno.writeFile(`${folder}.tgz`, tarball);
    must(`unpack ${name}`, await run("tar", ["xzf", `${folder}.tgz`, "-C", folder]));
    const manifest: Record<string, object> = {};
    for (const file of filesBelow(folder, "")) {
      const [path, bytes] = [file.slice(folder.length), await Deno.readFile(file)];
      const checksum = `sha256-${createHash("sha256").update(bytes).digest("hex")}`;
      manifest[path] = { size: bytes.length, checksum };
      bodiesByPath.set(`/${name}/${version}${path}`, bytes);
    }
    const rawExports = JSON.parse(await Deno.readTextFile(`${folder}/deno.json`)).exports;
    const exports = typeof rawExports === "string" ? { ".": rawExports } : rawExports;
    bodiesByPath.set(`/${name}/${version}_meta.json`, JSON.stringify({ manifest, exports }));
    const versions = { [version]: {} };
    bodiesByPath.set(`/${name}/meta.json`, JSON.stringify({ latest: version, versions }));
    published.push(name);
  };

  const handleRequest = async (request: Request): Promise<Response> => {
    const { pathname } = new URL(request.url);
    requests.push(pathname);
    if (PACKAGE_ROUTE.test(pathname)) return Response.json({});
    const [, scope, name, version] = UPLOAD_ROUTE.exec(pathname) ?? [];
    if (request.method !== "POST" || version === undefined) {
      const body = bodiesByPath.get(pathname);
      return body === undefined ? errorResponse(404, "notFound") : new Response(body);
    }
    if (request.headers.get("authorization") !== `Bearer ${TOKEN}`) {
      return errorResponse(401, "invalidBearerToken");
    }
    await publish(`@${scope}/${name}`, version, await request.bytes());
    return Response.json({ id: crypto.randomUUID(), status: "success", error: null });
  };

  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen: () => {} }, handleRequest);
  const url = `http://127.0.0.1:${server.addr.port}/`;
  return { url, published, requests, stop: () => server.shutdown() };
}

function errorResponse(status: number, code: string): Response {
  return Response.json({ code, message: code }, { status });
}
