/**
 * Reads the samples of `docs/guides/nestjs.md`, for the tests that run them.
 *
 * @module
 */

import { readFileSync } from "node:fs";
import { root } from "../../../tools/shell.ts";

/** Returns the guide's code blocks in one language. */
export function guideBlocks(language: "typescript" | "sh" | "json"): string[] {
  const page = readFileSync(`${root}docs/guides/nestjs.md`, "utf8");
  return [...page.matchAll(/^```(\w+).*\n([^]*?)^```/gm)]
    .filter((match) => match[1] === language).map((match) => match[2]!);
}

/** Returns the line that the guide adds to `main.ts`. */
export function shutdownHooksSample(): string {
  return guideBlocks("typescript").find((code) => code.startsWith("app.enableShutdownHooks"))!;
}

/** Adds `.js` to the relative imports, as the guide says to do in an ES module project. */
export function withExtensions(code: string): string {
  return code.replace(/(from "\.\/[^"]+)"/g, '$1.js"');
}
