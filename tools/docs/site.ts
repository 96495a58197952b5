/**
 * `deno task site`: builds the documentation site in `.out/site`, including the API reference, and
 * checks its links. With `--serve`, it then serves the site locally.
 *
 * - `BQ_SITE_BASE` is the site's base path on its host, such as `/bq/`.
 * - `BQ_SITE_SOURCE` is the URL under which the repository's files are hosted, for links to code.
 *
 * @module
 */

import { cpSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { filesBelow } from "../files.ts";
import { deno, type Finished, report, root, run } from "../shell.ts";
import { findBadLinks } from "./site_links.ts";

const VITEPRESS_FOLDER = `${root}tools/site`;
const SITE = `${root}.out/site`;
const BASE_PATH = Deno.env.get("BQ_SITE_BASE") || "/";
const SOURCE_URL = Deno.env.get("BQ_SITE_SOURCE");

async function exitOnFailure(command: Promise<Finished>): Promise<void> {
  const { code, output } = await command;
  if (code !== 0) report([output], "");
}

/**
 * `deno doc` links each name to a local source file, which readers cannot open. Points those links
 * at `BQ_SITE_SOURCE`, or removes them if that is unset or the file is outside the checkout.
 */
function withSourceLinks(page: string): string {
  const rootUrl = pathToFileURL(root).href;
  return page.replace(
    /<a\s+class="sourceButton"\s+href="([^"]*)"[^]*?<\/a>/g,
    (link, fileUrl: string) =>
      SOURCE_URL && fileUrl.startsWith(rootUrl) ? link.replace(rootUrl, `${SOURCE_URL}/`) : "",
  );
}

await Promise.all([
  exitOnFailure(
    run("npm", ["ci", "--include=dev", "--no-audit", "--no-fund", "--prefer-offline"], {
      cwd: VITEPRESS_FOLDER,
    }),
  ),
  exitOnFailure(deno(["task", "doc:html"])),
  exitOnFailure(deno(["task", "rules"])),
]);
await exitOnFailure(
  run("node", ["node_modules/vitepress/bin/vitepress.js", "build"], { cwd: VITEPRESS_FOLDER }),
);
// Copy the API reference into the site, and give each of its pages a link back to the manual.
cpSync(`${root}.out/api`, `${SITE}/api`, { recursive: true });
for (const path of filesBelow(`${SITE}/api`, ".html")) {
  const backLink = `<a href="${BASE_PATH}docs/reference/api.html" class="contextLink">Manual</a>`;
  const page = Deno.readTextFileSync(path).replace('<button id="theme-toggle"', `${backLink}$&`);
  Deno.writeTextFileSync(path, withSourceLinks(page));
}

// The link check reads only HTML and CSS. For any other file, it needs just the path.
const textByPath = new Map(
  filesBelow(SITE, "").map((path) => [
    path.slice(SITE.length + 1),
    /\.(html|css)$/.test(path) ? Deno.readTextFileSync(path) : "",
  ]),
);
report(findBadLinks(textByPath, BASE_PATH), "The site is in .out/site.");

if (Deno.args.includes("--serve")) {
  // Use Vite's preview server because, unlike VitePress's, it listens only on loopback.
  const args = ["node_modules/vite/bin/vite.js", "preview", "--outDir", SITE, "--base", BASE_PATH];
  await new Deno.Command("node", { args, cwd: VITEPRESS_FOLDER }).spawn().status;
}
