/**
 * Implements `deno task chart`, which updates the README's chart and its alt text from the figures
 * in `docs/benchmarks.md`.
 *
 * @module
 */

import { readFileSync, writeFileSync } from "node:fs";
import { parseHeadlines, renderChart, renderImageLink } from "./headlines.ts";

const headlines = parseHeadlines(readFileSync("docs/benchmarks.md", "utf8"));
writeFileSync("docs/headlines.svg", renderChart(headlines));
const readme = readFileSync("README.md", "utf8");
writeFileSync(
  "README.md",
  readme.replace(/^!\[.*\]\(docs\/headlines\.svg\)$/m, renderImageLink(headlines)),
);
