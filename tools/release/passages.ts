/**
 * What the pages say about the install once the packages are on JSR.
 *
 * @module
 */

/** A passage of a page, and the paragraphs that take its place. */
export interface Passage {
  readonly path: string;
  readonly old: RegExp;
  readonly paragraphs: readonly string[];
}

const INSTALL = "docs/getting-started/install.md";

function shell(...lines: string[]): string {
  return ["```sh", ...lines, "```"].join("\n");
}

/** Returns a block that adds the core and one more package, with a line for each platform. */
function installOf(name: string): string {
  return shell(
    `deno add jsr:@bq/core jsr:${name}`,
    `bunx jsr add @bq/core ${name}`,
    `npx jsr add @bq/core ${name}`,
  );
}

/** Returns the passage in the README of a broker's package. */
export function passageOfPackage(path: string, name: string): Passage {
  return {
    path,
    old: /The packages are not published yet: .*/,
    paragraphs: ["Install both with the line for your platform:", installOf(name)],
  };
}

/** The passages of the README and the manual. */
export const PASSAGES: readonly Passage[] = [
  {
    path: "README.md",
    old: /The packages are not published yet[^]*?^```$/m,
    paragraphs: [
      "Make a project with the core and your broker's package:",
      shell(
        "mkdir orders",
        "cd orders",
        "deno add jsr:@bq/core jsr:@bq/redis",
      ),
    ],
  },
  { path: "README.md", old: /steps 1 and 4 have/, paragraphs: ["step 4 has"] },
  {
    path: INSTALL,
    old: /step 1 of the \[quick start[^]*?^Step 4/m,
    paragraphs: ["step 4 of the [quick start](../../README.md#quick-start)"],
  },
  {
    path: "docs/getting-started/tutorial.md",
    old: /The packages are not published yet[^]*?^npm install .*\n```$/m,
    paragraphs: [
      "[Install](install.md) the packages with the line for your platform:",
      shell(
        "deno add jsr:@bq/core jsr:@bq/redis npm:zod@4",
        "bun init -y && bunx jsr add @bq/core @bq/redis && bun add zod@4",
        "npm init -y && npx jsr add @bq/core @bq/redis && npm install zod@4",
      ),
      "On Node, also run `npm pkg set type=module`.",
    ],
  },
  {
    path: INSTALL,
    old: /The packages are not published yet, .*?\./,
    paragraphs: ["The packages are on JSR."],
  },
  {
    path: INSTALL,
    old: / After `bun add`, .*\n\n## Deno$/m,
    paragraphs: [
      "",
      "## From JSR",
      "Add the core and [your broker's package](../../README.md#transports) with the line for your platform:",
      installOf("@bq/redis"),
      'The imports are the same on every platform. On Node, set `"type": "module"` in your `package.json`.',
      "## From the repository",
      "Install from the repository to try a change that is not released.",
      "### Deno",
    ],
  },
  { path: INSTALL, old: /^## Bun and Node$/m, paragraphs: ["### Bun and Node"] },
  {
    path: INSTALL,
    old: /^On Deno, it needs no install:[^]*?^deno install .*\n```$/m,
    paragraphs: ["In a clone, `deno task bq` runs it."],
  },
  {
    path: INSTALL,
    old: /^On Bun and Node, the install from the git URL/m,
    paragraphs: [
      "On Deno, run it from JSR, or install it under either name:",
      shell(
        "deno run -A jsr:@bq/cli/bin --help",
        "deno install -g -A --name babelqueue jsr:@bq/cli/bin",
      ),
      'JSR installs no commands on Bun and Node. Add `@bq/cli` like the other packages, save `import "@bq/cli/bin";` as `bq.mjs`, and start that with `bun` or `node`:',
      shell("node bq.mjs --help"),
      "### The command from the repository",
      "On Bun and Node, the install from the git URL",
    ],
  },
];
