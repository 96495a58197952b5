// @ts-check
/**
 * Turns a code block into tabs when Deno, Bun and Node need different code. The Markdown source
 * keeps a single plain block, which reads well in the repository.
 *
 * @module
 */

/** @typedef {[label: string, code: string]} Tab */

/**
 * Matches where to insert `core/` in an import. After an install from a git URL, as on Bun and
 * Node, the other packages are subpaths of the core: `@bq/redis` becomes `@bq/core/redis`.
 */
const SUBPATH_POSITION = /(?<=from "@bq\/)(?!core\b)/g;
/** Matches a sample's comment that gives the import path for Bun and Node. Tabs replace it. */
const IMPORT_NOTE = / \/\/ (on )?Bun and Node: .*/g;

/** Every tab group has exactly these tabs, so that the reader's choice applies to all groups. */
const PLATFORMS = ["Deno", "Bun", "Node"];

/** @type {Record<string, string>} The tab for a command line, keyed by its first word. */
const TAB_LABELS = {
  deno: "Deno",
  bun: "Bun",
  bunx: "Bun",
  node: "Node",
  npm: "Node",
  npx: "Node",
};

/**
 * @param {string} page Markdown.
 * @param {boolean} importsDiffer False if the page's imports are right for all of its readers.
 * @returns {string} The page, with VitePress code groups in place of the blocks that need tabs.
 */
export function withTabs(page, importsDiffer = true) {
  return page.replace(
    /^```(ts|sh)\b.*\n([^]*?)\n```$/gm,
    (block, language, code) => {
      if (language === "ts" && !importsDiffer) return block;
      const tabs = language === "ts" ? programTabs(code) : commandTabs(code);
      if (tabs.length === 0) return block;
      const blocks = tabs.map(([label, text]) => `\`\`\`${language} [${label}]\n${text}\n\`\`\``);
      return ["::: code-group", ...blocks, ":::"].join("\n\n");
    },
  );
}

/** @type {(code: string) => Tab[]} */
function programTabs(code) {
  const denoCode = code.replace(IMPORT_NOTE, "");
  const bunAndNodeCode = denoCode.replace(SUBPATH_POSITION, "core/");
  // No tabs if the imports are the same everywhere, or if the code uses one platform's own API.
  if (bunAndNodeCode === denoCode || /\b(Deno|Bun)\./.test(code)) return [];
  return [["Deno", denoCode], ["Bun", bunAndNodeCode], ["Node", bunAndNodeCode]];
}

/**
 * Returns a tab per line if the block has exactly one command per platform, in tab order.
 *
 * @type {(code: string) => Tab[]}
 */
function commandTabs(code) {
  /** @type {Tab[]} */
  const tabs = code.split("\n").map((line) => [TAB_LABELS[line.split(" ")[0] ?? ""] ?? "", line]);
  return tabs.map(([label]) => label).join() === PLATFORMS.join() ? tabs : [];
}
