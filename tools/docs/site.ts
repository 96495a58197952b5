/**
 * Builds the manual's site in `.out/site`, with the API reference, and checks its links. `--serve` then shows it.
 *
 * `BQ_SITE_BASE` is the folder of the site on its host, such as `/bq/`. `BQ_SITE_SOURCE` is the address of the
 * repository's files, for the links to code.
 *
 * @module
 */

import { cpSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { filesBelow } from "../files.ts";
import { deno, type Finished, report, root, run } from "../shell.ts";
import { faultsOfSite } from "./site_links.ts";

const GENERATOR = `${root}tools/site`;
const SITE = `${root}.out/site`;
const BASE = Deno.env.get("BQ_SITE_BASE") || "/";
const SOURCE = Deno.env.get("BQ_SITE_SOURCE");

async function succeed(work: Promise<Finished>): Promise<void> {
  const { code, output } = await work;
  if (code !== 0) report([output], "");
}

/** `deno doc` links each name to its file on this machine, which a reader of the site cannot open. */
function withSourceLinks(page: string): string {
  const checkout = pathToFileURL(root).href;
  return page.replace(
    /<a\s+class="sourceButton"\s+href="([^"]*)"[^]*?<\/a>/g,
    (link, file: string) =>
      SOURCE && file.startsWith(checkout) ? link.replace(checkout, `${SOURCE}/`) : "",
  );
}

await Promise.all([
  succeed(
    run("npm", ["ci", "--include=dev", "--no-audit", "--no-fund", "--prefer-offline"], {
      cwd: GENERATOR,
    }),
  ),
  succeed(deno(["task", "doc:html"])),
  succeed(deno(["task", "rules"])),
]);
await succeed(
  run("node", ["node_modules/vitepress/bin/vitepress.js", "build"], { cwd: GENERATOR }),
);
cpSync(`${root}.out/api`, `${SITE}/api`, { recursive: true });
for (const path of filesBelow(`${SITE}/api`, ".html")) {
  const back = `<a href="${BASE}docs/reference/api.html" class="contextLink">Manual</a>`;
  const page = Deno.readTextFileSync(path).replace('<button id="theme-toggle"', `${back}$&`);
  Deno.writeTextFileSync(path, withSourceLinks(page));
}

const files = new Map(
  filesBelow(SITE, "").map((path) => [
    path.slice(SITE.length + 1),
    /\.(html|css)$/.test(path) ? Deno.readTextFileSync(path) : "",
  ]),
);
report(faultsOfSite(files, BASE), "The site is in .out/site.");

if (Deno.args.includes("--serve")) {
  // Unlike that of VitePress, the preview of its bundler listens on loopback only.
  const args = ["node_modules/vite/bin/vite.js", "preview", "--outDir", SITE, "--base", BASE];
  await new Deno.Command("node", { args, cwd: GENERATOR }).spawn().status;
}
