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

/** @type {Record<string, string>} */
const LABELS = {
  deno: "Deno",
  bun: "Bun",
  bunx: "Bun",
  node: "Node",
  npm: "Node",
  npx: "Node",
  pnpm: "pnpm",
};

/**
 * @param {string} page Markdown.
 * @returns {string} The page with code groups of VitePress.
 */
export function withTabs(page) {
  return page.replace(
    /^```(ts|sh)\b.*\n([^]*?)\n```$/gm,
    (block, language, code) => {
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
 * Lines are alternatives when each starts the program of another platform, and one of them is Bun.
 *
 * @type {(code: string) => Tab[]}
 */
function tabsOfCommands(code) {
  const lines = code.split("\n");
  const tabs = new Map(
    lines.map((line) => [LABELS[line.split(" ")[0] ?? ""] ?? "", line]),
  );
  const areAlternatives = tabs.size === lines.length && tabs.size > 1 &&
    !tabs.has("");
  return areAlternatives && tabs.has("Bun") ? [...tabs] : [];
}
