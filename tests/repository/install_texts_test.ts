/**
 * Tests that the install instructions are safe to copy.
 *
 * Until the packages are published, anyone could register the scope `@bq`, so no text may tell a
 * user to fetch it from a registry.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { filesIn, publishedFiles } from "../../tools/files.ts";
import { isPublished } from "../../tools/release/publication.ts";
import { describesPastReleases, readTexts } from "../../tools/release/texts.ts";
import { packages, root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

const REGISTRY_FETCHES = [
  /\b(jsr|npm):\/?@bq\//,
  /\b(jsr\.io|esm\.sh|unpkg\.com|jsdelivr\.net)\/(\w+\/)?@bq\/|@jsr\/bq__/,
  /\b(npm|pnpm|yarn|bun|deno|jsr) (add|install|i)( [\w@:/.=^-]+)* @bq\//,
  /\b(npx|bunx|dlx)( (?!--no-install)-[\w-]+)* (@bq\/|(bq|babelqueue)\b)/,
];

/** The CLI imports this specifier only if it was itself loaded from a registry. */
const CLI_FALLBACK = "importInstalled, `jsr:@bq/${name}@^${VERSION}`";

const texts = readTexts();

function fetchesFromRegistry(line: string): boolean {
  return REGISTRY_FETCHES.some((pattern) => pattern.test(line));
}

/** Lists the pages, the examples, the site, and the source with its comments and error messages. */
function filesThatUsersRead(): string[] {
  return [
    ...filesIn("", ".md").filter((path) => !describesPastReleases(path)),
    ...packages().flatMap(publishedFiles),
    ...["examples", "cli", "tools/site"].flatMap((folder) => filesIn(folder, ""))
      .filter((path) => !/\/(dist|cache|\.next)\//.test(path)),
  ];
}

for (
  const { line, fetches } of [
    { line: '"@bq/core": "jsr:@bq/core"', fetches: true },
    { line: "deno run -A npm:@bq/cli", fetches: true },
    { line: 'import "https://esm.sh/jsr/@bq/core";', fetches: true },
    { line: "npm install --save ioredis@6 @bq/redis", fetches: true },
    { line: "bunx jsr add @bq/core", fetches: true },
    { line: "npx -y babelqueue demo", fetches: true },
    { line: "npx --no-install babelqueue demo", fetches: false },
    { line: "npm install ../bq/.out/bq-core-1.0.0.tgz", fetches: false },
    { line: "deno run -A @bq/cli/bin", fetches: false },
  ]
) {
  test(`the search for registry fetches ${fetches ? "reports" : "accepts"} ${line}`, () => {
    assert.equal(fetchesFromRegistry(line), fetches);
  });
}

if (!isPublished(texts)) {
  test("no page, example, comment or message fetches @bq from a registry", () => {
    const found = [...new Set(filesThatUsersRead())].flatMap((path) =>
      readFileSync(root + path, "utf8").replace(CLI_FALLBACK, "").split("\n")
        .filter(fetchesFromRegistry)
        .map((line) => `${path}: ${line.trim()}`)
    );

    assert.deepEqual(found, []);
  });

  test("pasting step 1 of the quick start again changes neither deno.json", () => {
    const step = /^## Quick start[^]*?^```sh\n([^]*?)^```/m.exec(texts.get("README.md")!)![1]!;
    mkdirSync(`${root}.out`, { recursive: true });
    const folder = mkdtempSync(`${root}.out/quick-start-`);
    const pasteIn = (name: string) => spawnSync("sh", ["-c", step], { cwd: `${folder}/${name}` });
    const configOf = (name: string) => readFileSync(`${folder}/${name}/deno.json`, "utf8");
    try {
      mkdirSync(`${folder}/clone`);
      writeFileSync(`${folder}/clone/deno.json`, "the clone's settings");
      pasteIn("clone");
      assert.deepEqual(JSON.parse(configOf("orders")).links, ["../clone"]);

      // The user edits the project, then pastes again in a new terminal and in the first one.
      writeFileSync(`${folder}/orders/deno.json`, "the project's settings");
      pasteIn("clone");
      pasteIn("orders");

      assert.equal(configOf("clone"), "the clone's settings");
      assert.equal(configOf("orders"), "the project's settings");
    } finally {
      rmSync(folder, { recursive: true });
    }
  });
}
