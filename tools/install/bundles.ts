/**
 * Checks that the installed packages work in an ESM bundle built by esbuild, with and without code
 * splitting. It uses the settings that `docs/getting-started/bundling.md` recommends.
 *
 * @module
 */

import { must } from "./npm_form.ts";
import { root } from "../shell.ts";
import { CLIENTS, HANDLED_OUTPUT } from "./programs.ts";
import type { Project } from "./project.ts";

/** Most broker clients are CommonJS, so an ESM bundle must define `require` for them. */
const REQUIRE_BANNER =
  "import { createRequire as bqRequire } from 'node:module'; const require = bqRequire(import.meta.url);";

/** This client reads its own files at run time, so it cannot be bundled. */
const EXTERNAL_CLIENT = "@platformatic/kafka";

/**
 * Bundles the test programs of a project in which every package is installed. The bundles run from
 * a folder outside the project, so that they cannot fall back on its `node_modules`.
 */
export async function checkBundles(project: Project): Promise<void> {
  for (const splitting of [false, true]) {
    const bundleName = splitting ? "split" : "whole";
    const outputFolder = `${project.setup.scratchFolder}/${bundleName}`;
    const esbuildResult = await project.run(`${root}node_modules/esbuild/bin/esbuild`, [
      ...["message.ts", "clients.js", "--bundle", "--format=esm", "--platform=node"],
      `--splitting=${splitting}`,
      `--banner:js=${REQUIRE_BANNER}`,
      `--external:${EXTERNAL_CLIENT}`,
      `--outdir=${outputFolder}`,
    ]);
    must("bundle", esbuildResult);
    await Deno.writeTextFile(`${outputFolder}/package.json`, `{ "type": "module" }\n`);
    await Deno.mkdir(`${outputFolder}/node_modules/@platformatic`, { recursive: true });
    const externalPath = `node_modules/${EXTERNAL_CLIENT}`;
    await Deno.symlink(`${project.folder}/${externalPath}`, `${outputFolder}/${externalPath}`);
    await project.expectOnPlatform("node", [`../${bundleName}/message.js`], HANDLED_OUTPUT);
    // `clients.js` prints "speaks" for each broker client that loaded and sent bytes to a server.
    const expectedLines = CLIENTS.map((client) => `${client}: speaks`);
    await project.expectOnPlatform("node", [`../${bundleName}/clients.js`], expectedLines);
  }
}
