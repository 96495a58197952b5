/**
 * The checks of the site's links and search, its tabs, and the place of its generator.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { faultsOfSearch } from "../../tools/site/.vitepress/phrases.js";
import { withTabs } from "../../tools/site/.vitepress/tabs.js";
import { findBadLinks } from "../../tools/docs/site_links.ts";
import { test } from "../fixtures/harness.ts";

const read = (path: string): string =>
  readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");

function faultsOf(page: string, style: string = ""): string[] {
  const files = {
    "index.html": '<h2 id="start">',
    "guides/jobs.html": page,
    "assets/style.css": style,
    "assets/font.woff2": "",
  };
  return findBadLinks(new Map(Object.entries(files)), "/bq/");
}

test("links within the site and to other hosts pass", () => {
  const page =
    '<a href="../#start"><a class="x" href="/bq/guides/jobs.html"><a href="https://example.com/">' +
    '<link rel="icon" href="data:,"><link href="/bq/assets/style.css">';
  assert.deepEqual(
    faultsOf(page, `a{src:url(font.woff2);mask:url("data:image/svg+xml,<a/>")}`),
    [],
  );
});

const FAULTS: readonly (readonly [page: string, style: string, fault: RegExp])[] = [
  ['<a href="flow.html">', "", /guides\/jobs\.html: 'flow\.html' leads nowhere/],
  ['<a href="/index.html">', "", /leads nowhere/],
  ['<a href="../index.html#end">', "", /has no such anchor/],
  ['<a href="file:///src/mod.ts">', "", /is a file of this machine/],
  ['<img alt="" src="chart.svg">', "", /leads nowhere/],
  ['<script src="https://example.com/a.js">', "", /is loaded from another host/],
  ["", "a{src:url(//example.com/a.woff2)}", /is loaded from another host/],
  ["", '@import "https://example.com/a.css";', /is loaded from another host/],
];

for (const [page, style, fault] of FAULTS) {
  test(`the check of the site finds ${page || style}`, () => {
    assert.match(faultsOf(page, style).join("\n"), fault);
  });
}

test("the check of the search wants a phrase's page among the first three hits", () => {
  const hits = ["a", "b", "c", "d"].map((page) => ({ id: `/docs/${page}.html#top` }));
  assert.deepEqual(faultsOfSearch(() => hits, { c: ["third"], d: ["fourth"] }), [
    "The search for 'fourth' misses docs/d.md, and finds /docs/a.html#top, /docs/b.html#top, /docs/c.html#top",
  ]);
});

test("no package and no workspace installs the generator of the site", () => {
  assert.match(read("tools/site/package.json"), /"vitepress"/);
  for (const path of ["package.json", "package-lock.json", "deno.lock"]) {
    assert.doesNotMatch(read(path), /vitepress|tools\/site/, path);
  }
});

const block = (mark: string, code: string): string => `\`\`\`${mark}\n${code}\n\`\`\``;

test("a sample that imports a broker has a tab for each platform, with its own import", () => {
  const line = 'import { redis } from "@bq/redis";';
  const page = withTabs(
    block("ts ignore", `${line} // Bun and Node: "@bq/core/redis"`),
  );
  assert.ok(page.includes(block("ts [Deno]", line)), page);
  assert.ok(
    page.includes(
      block("ts [Node]", 'import { redis } from "@bq/core/redis";'),
    ),
    page,
  );
});

test("a page whose imports are right for all its readers keeps its programs", () => {
  const page = block("ts ignore", 'import { redis } from "@bq/redis";');
  assert.equal(withTabs(page, false), page);
});

test("commands for all three platforms become tabs, and other blocks stay as they are", () => {
  assert.ok(
    withTabs(block("sh", "deno a.ts\nbun a.ts\nnode a.ts")).includes(
      block("sh [Bun]", "bun a.ts"),
    ),
  );
  const plain = [
    block("sh", "npm ci\ndeno bench"),
    block("sh", "bun add a\nnpm install a\npnpm add a"),
    block("sh", "bun a.ts\nnode a.ts"),
    block("sh", "cd shop\nbun a.ts"),
    block("ts", 'import { Jobs } from "@bq/core/jobs";'),
  ].join("\n\n");
  assert.equal(withTabs(plain), plain);
});
