/**
 * Tests the documentation site's link check (`tools/docs/site_links.ts`) and its platform tabs
 * (`tools/site/.vitepress/tabs.js`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { withTabs } from "../../tools/site/.vitepress/tabs.js";
import { findBadLinks } from "../../tools/docs/site_links.ts";
import { test } from "../fixtures/harness.ts";

/** Checks a small site under `/bq/` that has this page and this stylesheet. */
function badLinksIn(page: string, style: string = ""): string[] {
  const files = {
    "index.html": '<h2 id="start">',
    "guides/jobs.html": page,
    "assets/style.css": style,
    "assets/font.woff2": "",
  };
  return findBadLinks(new Map(Object.entries(files)), "/bq/");
}

test("findBadLinks() accepts valid links within the site, and links to other hosts", () => {
  const page =
    '<a href="../#start"><a class="x" href="/bq/guides/jobs.html"><a href="https://example.com/">' +
    '<link rel="icon" href="data:,"><link href="/bq/assets/style.css">';
  assert.deepEqual(
    badLinksIn(page, `a{src:url(font.woff2);mask:url("data:image/svg+xml,<a/>")}`),
    [],
  );
});

const BAD_LINKS = [
  {
    what: "a link to a missing page",
    page: '<a href="flow.html">',
    style: "",
    error: /guides\/jobs\.html: 'flow\.html' leads nowhere/,
  },
  {
    what: "a link outside the base path",
    page: '<a href="/index.html">',
    style: "",
    error: /leads nowhere/,
  },
  {
    what: "a link to a missing anchor",
    page: '<a href="../index.html#end">',
    style: "",
    error: /has no such anchor/,
  },
  {
    what: "a link to a local file",
    page: '<a href="file:///src/mod.ts">',
    style: "",
    error: /is a file of this machine/,
  },
  {
    what: "a missing image",
    page: '<img alt="" src="chart.svg">',
    style: "",
    error: /leads nowhere/,
  },
  {
    what: "a script from another host",
    page: '<script src="https://example.com/a.js">',
    style: "",
    error: /is loaded from another host/,
  },
  {
    what: "a font from another host",
    page: "",
    style: "a{src:url(//example.com/a.woff2)}",
    error: /is loaded from another host/,
  },
  {
    what: "a stylesheet from another host",
    page: "",
    style: '@import "https://example.com/a.css";',
    error: /is loaded from another host/,
  },
];

for (const { what, page, style, error } of BAD_LINKS) {
  test(`findBadLinks() reports ${what}`, () => {
    assert.match(badLinksIn(page, style).join("\n"), error);
  });
}

const block = (language: string, code: string): string => `\`\`\`${language}\n${code}\n\`\`\``;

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

test("withTabs(page, false) leaves a sample that imports a broker unchanged", () => {
  const page = block("ts ignore", 'import { redis } from "@bq/redis";');
  assert.equal(withTabs(page, false), page);
});

test("commands for all three platforms become tabs", () => {
  const page = withTabs(block("sh", "deno a.ts\nbun a.ts\nnode a.ts"));
  assert.ok(page.includes(block("sh [Bun]", "bun a.ts")), page);
});

test("blocks without a broker import or a command for each platform get no tabs", () => {
  const plain = [
    block("sh", "npm ci\ndeno bench"),
    block("sh", "bun add a\nnpm install a\npnpm add a"),
    block("sh", "bun a.ts\nnode a.ts"),
    block("sh", "cd shop\nbun a.ts"),
    block("ts", 'import { Jobs } from "@bq/core/jobs";'),
  ].join("\n\n");
  assert.equal(withTabs(plain), plain);
});
