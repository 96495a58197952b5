/**
 * Draws the chart of the README from the figures in `docs/benchmarks.md`: `deno task chart`.
 *
 * @module
 */

import { readFileSync, writeFileSync } from "node:fs";
import { chartOf, headlinesOf, imageOf } from "./headlines.ts";

const headlines = headlinesOf(readFileSync("docs/benchmarks.md", "utf8"));
writeFileSync("docs/headlines.svg", chartOf(headlines));
const readme = readFileSync("README.md", "utf8");
writeFileSync(
  "README.md",
  readme.replace(/^!\[.*\]\(docs\/headlines\.svg\)$/m, imageOf(headlines)),
);
