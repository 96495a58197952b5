/**
 * Asks TypeScript's language service what an editor shows at a call. That is the comment of the
 * constructor or the overload, which hides the comment of the class.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

/** Each call has a `^` before the name under the pointer, and a fact that its text must give. */
const CALLS: readonly (readonly [call: string, fact: RegExp])[] = [
  ["new core.^NonRetriableError('')", /skips the remaining attempts/],
  ["new core.^RetryAfterError(1)", /uses an attempt/],
  ["new core.^DeferError(1)", /uses no attempt/],
  ["new core.^RateLimitError(1)", /queue pauses/],
  ["new core.^DependencyError('')", /without using an attempt/],
  ["new core.^BabelQueue(core.memory())", /deadLetter/],
  ["new core.BabelQueue(core.memory(), { ^onUnknownUrn: 'fail' })", /"release".*"delete"/],
  ["new core.BabelQueue(core.memory(), { ^companion: true })", /publishers and workers/],
  ["new core.BabelQueue(core.memory(), { deadLetter: { ^stack: true } })", /causes/],
  ["bq.publish('urn', {}, { ^delayMs: 1 })", /companion/],
  ["bq.handle('urn', (_, ctx) => ctx.^replay)", /--bypass/],
  ["bq.handle('urn', (_, ctx) => ctx.schedule?.^name)", /declared/],
  ["new core.RateLimitError(1, { ^keyOnly: true })", /whole queue/],
  ["new core.RateLimitError(1, '', { ^keyOnly: true })", /rateLimit/],
  ["(event: core.BabelQueueEvent) => event.^type", /other fields/],
  ["(event: core.BabelQueueEvent) => event.type === 'failed' && event.^error", /any value/],
  ["new ^Jobs(bq)", /companion/],
  ["new Jobs(bq).^result('id')", /no timeout/],
  ["new Jobs(bq).^handle(job, () => 1)", /return value is the job's result.*declares/],
  ["new Jobs(bq).^status(jobId)", /state, progress and result.*typed by/],
  ["new Jobs(bq).publish('urn', {}, { ^messageId: 'id' })", /makes the job unique/],
  ["new ^Outbox(bq, postgresStore())", /OutboxRelay/],
];

const PATH = `${root}hovered.ts`;
const PROGRAM = `
import * as core from "./mod.ts";
import { type Job, type JobId, Jobs } from "./features/jobs/mod.ts";
import { Outbox, postgresStore } from "./outbox/mod.ts";
declare const bq: core.BabelQueue;
declare const job: Job<core.MessageDefinition<{ user: number }>, number>;
declare const jobId: JobId<typeof job>;
${CALLS.map(([call]) => call).join(";\n")}`;

function read(path: string): string {
  return path === PATH ? PROGRAM.replaceAll("^", " ") : readFileSync(path, "utf8");
}

test("an editor explains the main names and options where they are used", () => {
  const ts = createRequire(root)(`${root}node_modules/typescript-5.6/lib/typescript.js`);
  const service = ts.createLanguageService({
    getCompilationSettings: () => ({
      strict: true,
      types: [],
      target: ts.ScriptTarget.ESNext,
      moduleResolution: ts.ModuleResolutionKind.Bundler,
    }),
    getScriptFileNames: () => [PATH],
    getScriptVersion: () => "1",
    getScriptSnapshot: (path: string) => ts.ScriptSnapshot.fromString(read(path)),
    getCurrentDirectory: () => root,
    getDefaultLibFileName: ts.getDefaultLibFilePath,
    readFile: read,
    fileExists: existsSync,
  });
  for (const [call, fact] of CALLS) {
    const position = PROGRAM.indexOf(call) + call.indexOf("^") + 1;
    const { documentation } = service.getQuickInfoAtPosition(PATH, position);
    const text = ts.displayPartsToString(documentation).replace(/\s+/g, " ");
    assert.match(text, fact, `${call} shows: ${text}`);
  }
});
