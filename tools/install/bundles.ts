/**
 * Checks ESM bundles of esbuild, with and without splitting, with the settings of `docs/getting-started/install.md`.
 *
 * @module
 */

import { must } from "./npm_form.ts";
import { root } from "../shell.ts";
import { CLIENTS, HANDLED } from "./programs.ts";
import type { Project } from "./project.ts";

const REQUIRE =
  "import { createRequire as bqRequire } from 'node:module'; const require = bqRequire(import.meta.url);";

/** The client that is left out of a bundle. */
const EXTERNAL = "@platformatic/kafka";

/** Bundles the programs of a project that has every package, and runs them away from its `node_modules`. */
export async function checkBundles(project: Project): Promise<void> {
  for (const splitting of [false, true]) {
    const name = splitting ? "split" : "whole";
    const folder = `${project.setup.scratch}/${name}`;
    const bundled = await project.run(`${root}node_modules/esbuild/bin/esbuild`, [
      ...["message.ts", "clients.js", "--bundle", "--format=esm", "--platform=node"],
      `--splitting=${splitting}`,
      `--banner:js=${REQUIRE}`,
      `--external:${EXTERNAL}`,
      `--outdir=${folder}`,
    ]);
    must("bundle", bundled);
    await Deno.writeTextFile(`${folder}/package.json`, `{ "type": "module" }\n`);
    await Deno.mkdir(`${folder}/node_modules/@platformatic`, { recursive: true });
    const external = `node_modules/${EXTERNAL}`;
    await Deno.symlink(`${project.folder}/${external}`, `${folder}/${external}`);
    await project.expect("node22", [`../${name}/message.js`], HANDLED);
    const spoken = CLIENTS.map((client) => `${client}: speaks`);
    await project.expect("node22", [`../${name}/clients.js`], spoken);
  }
}
