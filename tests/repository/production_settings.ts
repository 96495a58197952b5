/**
 * Applies the settings that `docs/operations/production.md` recommends to a sample. The settings
 * are read from that page.
 *
 * @module
 */

import assert from "node:assert/strict";
import { readSamples } from "../../tools/docs/samples.ts";

const page = readSamples("docs/operations/production.md")[0]!.code;
const clientSettings = /new BabelQueue\(transport, (\{[^]*?^\})\);/m.exec(page)?.[1];
assert.ok(clientSettings, "production.md has no settings for the client");

/** A sample keeps its queue and the options that it teaches, except `deadLetter` and `retry`. */
const FACTORY = `
function productionBabelQueue(BabelQueue, transport, { deadLetter, retry, ...own } = {}) {
  const { queue, ...recommended } = ${clientSettings};
  return new BabelQueue(transport, { ...recommended, ...own });
}
`;

/** Rewrites a module so that each client in it has the recommended settings. */
export function withProductionSettings(code: string): string {
  const rewritten = code.replace(/new ((?:\w+\.)?BabelQueue)\(/g, "productionBabelQueue($1, ");
  assert.notEqual(rewritten, code, "the sample creates no client");
  return rewritten + FACTORY;
}
