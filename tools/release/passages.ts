/**
 * The install instructions that replace the current ones once the packages are on JSR.
 * `publication.ts` applies them.
 *
 * @module
 */

/** One replacement in the Markdown page at `path`, which is relative to the repository root. */
export interface Passage {
  readonly path: string;
  /** Matches the text to replace. The rewrite fails if there is no match. */
  readonly pattern: RegExp;
  /** The new text, to be joined with blank lines. */
  readonly paragraphs: readonly string[];
}

/**
 * The sentence that marks the README as rewritten for JSR. `tools/site/.vitepress/markdown.js`
 * looks for it too.
 */
export const PUBLISHED_NOTICE = "The packages are on JSR.";

const INSTALL_PAGE = "docs/getting-started/install.md";

/** The `deno.json` that lets the quick start run `deno task bq`. */
const CLI_TASK_CONFIG = '{ "tasks": { "bq": "deno run -A jsr:@bq/cli/bin" } }';

function shellBlock(...lines: string[]): string {
  return ["```sh", ...lines, "```"].join("\n");
}

/** Returns a code block that installs the core and package `name`, with one line per platform. */
function installBlock(name: string): string {
  return shellBlock(
    `deno add jsr:@bq/core jsr:${name}`,
    `bunx jsr add @bq/core ${name}`,
    `npx jsr add @bq/core ${name}`,
  );
}

/** Returns the replacement for the README of a broker package. */
export function passageOfPackage(path: string, name: string): Passage {
  return {
    path,
    pattern: /The packages are not published yet: .*/,
    paragraphs: ["Install both with the line for your platform:", installBlock(name)],
  };
}

/** The replacements for the root README and the manual, applied in order. */
export const PASSAGES: readonly Passage[] = [
  {
    path: "README.md",
    pattern: /The packages are not published yet[^]*?^```$/m,
    paragraphs: [
      `${PUBLISHED_NOTICE} Create a project with the core and your broker's package:`,
      shellBlock(
        // The commands are chained, so that a failed `mkdir` leaves existing files alone.
        "mkdir orders && cd orders &&",
        `echo '${CLI_TASK_CONFIG}' > deno.json &&`,
        "deno add jsr:@bq/core jsr:@bq/redis",
      ),
    ],
  },
  {
    path: INSTALL_PAGE,
    pattern: /^\$clone = [^]*?^"@$/m,
    paragraphs: [
      [
        "mkdir orders; cd orders",
        `New-Item deno.json -Value '${CLI_TASK_CONFIG}'`,
        "deno add jsr:@bq/core jsr:@bq/redis",
      ].join("\n"),
    ],
  },
  {
    path: "docs/stability.md",
    pattern: /before 1\.0 and on no registry/,
    paragraphs: ["before 1.0"],
  },
  {
    path: "docs/getting-started/tutorial.md",
    pattern: /The packages are not published yet[^]*?^npm install .*\n```$/m,
    paragraphs: [
      "[Install](install.md) the packages with the line for your platform:",
      shellBlock(
        "deno add jsr:@bq/core jsr:@bq/redis npm:zod@4",
        "bun init -y && bunx jsr add @bq/core @bq/redis && bun add zod@4",
        "npm init -y && npx jsr add @bq/core @bq/redis && npm install zod@4",
      ),
      "On Node, also run `npm pkg set type=module`.",
    ],
  },
  {
    path: INSTALL_PAGE,
    pattern: /The packages are not published yet, .*?\./,
    paragraphs: [
      `${PUBLISHED_NOTICE} Install them [from there](#from-jsr), or from the repository in one of these ways:`,
    ],
  },
  {
    path: INSTALL_PAGE,
    pattern: / After `bun add`, .*\n\n## Deno$/m,
    paragraphs: [
      // The match starts in the middle of a paragraph. This empty entry ends that paragraph.
      "",
      "## From JSR",
      "Add the core and [your broker's package](../../README.md#transports) with the line for your platform:",
      installBlock("@bq/redis"),
      'The imports are the same on every platform. On Node, set `"type": "module"` in your `package.json`.',
      "## From the repository",
      "Install from the repository to try a change that is not released.",
      "### Deno",
    ],
  },
  { path: INSTALL_PAGE, pattern: /^## Bun and Node$/m, paragraphs: ["### Bun and Node"] },
  {
    path: INSTALL_PAGE,
    pattern: /^On Deno, it needs no install:[^]*?^deno install .*\n```$/m,
    paragraphs: ["In a clone, `deno task bq` runs it."],
  },
  {
    path: INSTALL_PAGE,
    pattern: /^On Bun and Node, the install from the git URL/m,
    paragraphs: [
      "On Deno, run it from JSR, or install it under either name:",
      shellBlock(
        "deno run -A jsr:@bq/cli/bin --help",
        "deno install -g -A --name babelqueue jsr:@bq/cli/bin",
      ),
      'JSR installs no commands on Bun and Node. Add `@bq/cli` like the other packages, save `import "@bq/cli/bin";` as `bq.mjs`, and start that with `bun` or `node`:',
      shellBlock("node bq.mjs --help"),
      "### The command from the repository",
      "On Bun and Node, the install from the git URL",
    ],
  },
];
