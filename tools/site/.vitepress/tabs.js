// @ts-check
/**
 * Shows a sample in tabs where Deno, Bun and Node differ. The Markdown keeps one plain block, which reads well
 * in the repository.
 *
 * @module
 */

/** @typedef {[label: string, code: string]} Tab */

/** The packages that are subpaths of the core after an install from the git URL. */
const PACKAGE = /(?<=from "@bq\/)(?!core\b)/g;
const NOTE = / \/\/ (on )?Bun and Node: .*/g;

/** Every group has these tabs, so that the reader's choice holds for all of them. */
const PLATFORMS = ["Deno", "Bun", "Node"];

/** @type {Record<string, string>} */
const LABELS = {
  deno: "Deno",
  bun: "Bun",
  bunx: "Bun",
  node: "Node",
  npm: "Node",
  npx: "Node",
};

/**
 * @param {string} page Markdown.
 * @param {boolean} importsDiffer False if the imports of the page are right for all its readers.
 * @returns {string} The page with code groups of VitePress.
 */
export function withTabs(page, importsDiffer = true) {
  return page.replace(
    /^```(ts|sh)\b.*\n([^]*?)\n```$/gm,
    (block, language, code) => {
      if (language === "ts" && !importsDiffer) return block;
      const tabs = language === "ts" ? tabsOfProgram(code) : tabsOfCommands(code);
      if (tabs.length === 0) return block;
      const blocks = tabs.map(([label, text]) => `\`\`\`${language} [${label}]\n${text}\n\`\`\``);
      return ["::: code-group", ...blocks, ":::"].join("\n\n");
    },
  );
}

/** @type {(code: string) => Tab[]} */
function tabsOfProgram(code) {
  const onDeno = code.replace(NOTE, "");
  const elsewhere = onDeno.replace(PACKAGE, "core/");
  if (elsewhere === onDeno || /\b(Deno|Bun)\./.test(code)) return [];
  return [["Deno", onDeno], ["Bun", elsewhere], ["Node", elsewhere]];
}

/**
 * Lines are alternatives when there is one for each platform, in the order of the tabs.
 *
 * @type {(code: string) => Tab[]}
 */
function tabsOfCommands(code) {
  /** @type {Tab[]} */
  const tabs = code.split("\n").map((line) => [LABELS[line.split(" ")[0] ?? ""] ?? "", line]);
  return tabs.map(([label]) => label).join() === PLATFORMS.join() ? tabs : [];
}
