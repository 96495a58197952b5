/**
 * Builds the API reference in `.out/api`, with `deno doc`.
 *
 * That names each entry point by its file or its key in `exports`, also in the import that it shows. This tool puts the
 * specifiers of the packages there. It also writes `index.md`, the list of names that the site shows and searches.
 *
 * @module
 */

import { posix } from "node:path";
import { filesBelow } from "../files.ts";
import { deno, packages, report, root } from "../shell.ts";

const FOLDER = `${root}.out/api`;

/** Without these rules, the search box and a long line of code make the page wider than a phone. */
const NARROW_STYLE = `
.ddoc > div { min-width: 0; }
@media (width < 768px) {
  #topnav { height: auto; position: static; }
  #topnav > div, #topnav .breadcrumbs { flex-wrap: wrap; gap: 0.5rem; }
  #topnav > div > div:last-child { width: 100%; }
  #topnav #searchbar { flex: 1; width: 0; min-width: 0; }
  #searchResults .flex { flex-wrap: wrap; }
  main, #searchResults { overflow-wrap: anywhere; }
  main .docEntryHeader > div { min-width: 0; }
  main .docEntryHeader :is(code, span) { white-space: pre-wrap; }
}
`;

/** A name in the search index of `deno doc`. */
interface Entry {
  readonly name: string;
  readonly file: string;
  readonly deprecated: boolean;
}

/** The specifier of each entry point, by its name in `deno doc`. */
const SPECIFIERS: ReadonlyMap<string, string> = new Map(
  packages().flatMap(({ config, folder, entries }) =>
    entries.map(([key, path]): [string, string] => [
      folder === "" ? key.replace("./", "") : path,
      config.name + key.slice(1),
    ])
  ),
);

function corrected(page: string): string {
  const specifierOf = (name: string): string | undefined =>
    SPECIFIERS.get(name === "default" ? "." : name);
  const swap = (whole: string, before: string, name: string): string =>
    before + (specifierOf(name) ?? whole.slice(before.length));
  return page.replaceAll("&#x2F;", "/")
    .replace(
      /<div class="usageContent">[^]*?<\/pre>/,
      (usage) => usage.replace(/(from &quot;)([^&]+)(?=&quot;)/g, swap),
    )
    .replace(/(<title>(?:[^<]*? - )??)([^ <]+)(?= - @bq documentation)/, swap)
    .replace(
      /(<a [^>]*?(?:index\.html"|class="contextLink")[^>]*>\s*)([^<\s]+)(?=\s*<\/a>)/g,
      swap,
    );
}

/** An internal name has no page, but `deno doc` links it. */
function withoutDeadLinks(page: string, path: string, pages: ReadonlySet<string>): string {
  return page.replace(
    /(?<=<a (?:[^>]*? )?)href="([^":#]+\.html)[^"]*"/g,
    (link, target: string) => pages.has(posix.join(path, "..", target)) ? link : "",
  );
}

function listOfNames(): string {
  const script = Deno.readTextFileSync(`${FOLDER}/search_index.js`);
  const json = script.slice(script.indexOf('{"'), script.lastIndexOf("]}") + 2);
  const entries: readonly Entry[] = JSON.parse(json).nodes;
  return [...SPECIFIERS].map(([file, specifier]) => {
    const names = entries.filter((one) =>
      one.file === file && !one.deprecated && !one.name.includes(".")
    );
    const folder = file === "." ? "/api" : `/api/${file}`;
    const links = [...new Set(names.map(({ name }) => name))].sort((a, b) =>
      a.localeCompare(b, "en")
    )
      .map((name) => `[\`${name}\`](${folder}/~/${name}.html)`);
    return links.length === 0 ? "" : `\n## \`${specifier}\`\n\n${links.join(", ")}\n`;
  }).join("");
}

Deno.mkdirSync(FOLDER, { recursive: true });
const files = packages().flatMap(({ entries }) => entries.map(([, path]) => path));
const { code, output } = await deno([
  "doc",
  "--html",
  "--name=@bq",
  `--output=${FOLDER}`,
  ...files,
]);
if (code === 0) {
  const pages = new Set(filesBelow(FOLDER, ".html"));
  for (const path of pages) {
    const page = corrected(Deno.readTextFileSync(path));
    Deno.writeTextFileSync(path, withoutDeadLinks(page, path, pages));
  }
  Deno.writeTextFileSync(`${FOLDER}/page.css`, NARROW_STYLE, { append: true });
  Deno.writeTextFileSync(`${FOLDER}/index.md`, listOfNames());
}
report(code === 0 ? [] : [output], "The API reference is in .out/api.");
