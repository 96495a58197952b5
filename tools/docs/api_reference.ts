/**
 * `deno task doc:html`: builds the API reference in `.out/api` with `deno doc`, then corrects it.
 *
 * `deno doc` names an entry point by its file or by its key in `exports`, even in the sample
 * imports that it shows. This script substitutes the specifiers that users write, such as
 * `@bq/core/codec`. It also writes `index.md`, the list of names that the documentation site shows
 * and searches.
 *
 * @module
 */

import { posix } from "node:path";
import { filesBelow } from "../files.ts";
import { renderModule, renderRootModule } from "./name_index.ts";
import { deno, packages, report, root } from "../shell.ts";

const OUTPUT_FOLDER = `${root}.out/api`;

/** Without this CSS, the search box and long lines of code make pages wider than a phone screen. */
const NARROW_SCREEN_CSS = `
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

/** A symbol in the search index that `deno doc` generates. */
interface SearchEntry {
  readonly name: string;
  /** The entry point that exports the symbol, as a key of `SPECIFIER_BY_DOC_NAME`. */
  readonly file: string;
}

/**
 * Maps the name that `deno doc` gives an entry point to its import specifier. For the core package,
 * that name is the key in `exports` without its `./`. For other packages, it is the file's path.
 */
const SPECIFIER_BY_DOC_NAME: ReadonlyMap<string, string> = new Map(
  packages().flatMap(({ config, folder, entries }) =>
    entries.map(([key, path]): [string, string] => [
      folder === "" ? key.replace("./", "") : path,
      config.name + key.slice(1),
    ])
  ),
);

/**
 * Replaces entry point names with import specifiers in three places, in this order: a page's sample
 * import, its title, and its navigation links.
 */
function withImportSpecifiers(page: string): string {
  const findSpecifier = (name: string): string | undefined =>
    SPECIFIER_BY_DOC_NAME.get(name === "default" ? "." : name);
  const replaceName = (match: string, prefix: string, name: string): string =>
    prefix + (findSpecifier(name) ?? match.slice(prefix.length));
  return page.replaceAll("&#x2F;", "/")
    .replace(
      /<div class="usageContent">[^]*?<\/pre>/,
      (usage) => usage.replace(/(from &quot;)([^&]+)(?=&quot;)/g, replaceName),
    )
    .replace(/(<title>(?:[^<]*? - )??)([^ <]+)(?= - @bq documentation)/, replaceName)
    .replace(
      /(<a [^>]*?(?:index\.html"|class="contextLink")[^>]*>\s*)([^<\s]+)(?=\s*<\/a>)/g,
      replaceName,
    );
}

/** Removes links to missing pages. `deno doc` links internal names, although they have no page. */
function withoutDeadLinks(page: string, path: string, pagePaths: ReadonlySet<string>): string {
  return page.replace(
    /(?<=<a (?:[^>]*? )?)href="([^":#]+\.html)[^"]*"/g,
    (link, target: string) => pagePaths.has(posix.join(path, "..", target)) ? link : "",
  );
}

/** Returns Markdown that links each entry point's top-level names. */
function renderNameIndex(): string {
  const script = Deno.readTextFileSync(`${OUTPUT_FOLDER}/search_index.js`);
  // The index is a script with the JSON embedded in it.
  const json = script.slice(script.indexOf('{"'), script.lastIndexOf("]}") + 2);
  const entries: readonly SearchEntry[] = JSON.parse(json).nodes;
  return [...SPECIFIER_BY_DOC_NAME].map(([file, specifier]) => {
    // A name with a dot, such as `BabelQueue.publish`, is a member.
    const topLevelEntries = entries.filter((entry) =>
      entry.file === file && !entry.name.includes(".")
    );
    const names = [...new Set(topLevelEntries.map(({ name }) => name))];
    if (file !== ".") return renderModule({ specifier, folder: `/api/${file}`, names });
    const source = Deno.readTextFileSync(`${root}mod.ts`);
    return renderRootModule({ specifier, folder: "/api", names }, source);
  }).join("");
}

Deno.mkdirSync(OUTPUT_FOLDER, { recursive: true });
const entryPoints = packages().flatMap(({ entries }) => entries.map(([, path]) => path));
const { code, output } = await deno([
  "doc",
  "--html",
  "--name=@bq",
  `--output=${OUTPUT_FOLDER}`,
  ...entryPoints,
]);
if (code === 0) {
  const pagePaths = new Set(filesBelow(OUTPUT_FOLDER, ".html"));
  for (const path of pagePaths) {
    const page = withImportSpecifiers(Deno.readTextFileSync(path));
    Deno.writeTextFileSync(path, withoutDeadLinks(page, path, pagePaths));
  }
  Deno.writeTextFileSync(`${OUTPUT_FOLDER}/page.css`, NARROW_SCREEN_CSS, { append: true });
  Deno.writeTextFileSync(`${OUTPUT_FOLDER}/index.md`, renderNameIndex());
}
report(code === 0 ? [] : [output], "The API reference is in .out/api.");
