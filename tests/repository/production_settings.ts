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
const jobsSettings = /new Jobs\(bq, (\{.*\})\);/.exec(page)?.[1];
assert.ok(
  clientSettings && jobsSettings,
  "production.md has no settings for the client or for jobs",
);

/** A sample keeps its queue and the options that it teaches, except `deadLetter` and `retry`. */
const FACTORIES = `
function productionBabelQueue(BabelQueue, transport, { deadLetter, retry, ...own } = {}) {
  const { queue, ...recommended } = ${clientSettings};
  return new BabelQueue(transport, { ...recommended, ...own });
}

function productionJobs(Jobs, bq, own) {
  return new Jobs(bq, { ...${jobsSettings}, ...own });
}
`;

/** Rewrites a module so that each client and each `Jobs` in it has the recommended settings. */
export function withProductionSettings(code: string): string {
  const rewritten = code.replace(/new ((?:\w+\.)?(BabelQueue|Jobs))\(/g, "production$2($1, ");
  assert.notEqual(rewritten, code, "the sample creates no client");
  return rewritten + FACTORIES;
}
