/**
 * Tests the hover text of the public API (`mod.ts`, `features/jobs/` and `outbox/`), using
 * TypeScript's language service. At a call, an editor shows the doc comment of the constructor or
 * overload, not the class's comment.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { root } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

/** In `call`, a `^` precedes the hovered name. The hover text must match `fact`. */
const CALLS = [
  { call: "new core.^NonRetriableError('')", fact: /skips the remaining attempts/ },
  { call: "new core.^RetryAfterError(1)", fact: /uses an attempt/ },
  { call: "new core.^DeferError(1)", fact: /uses no attempt/ },
  { call: "new core.^RateLimitError(1)", fact: /queue pauses/ },
  { call: "new core.^DependencyError('')", fact: /without using an attempt/ },
  { call: "new core.^BabelQueue(core.memory())", fact: /deadLetter/ },
  {
    call: "new core.BabelQueue(core.memory(), { ^onUnknownUrn: 'fail' })",
    fact: /"release".*"delete"/,
  },
  {
    call: "new core.BabelQueue(core.memory(), { ^companion: true })",
    fact: /publishers and workers/,
  },
  { call: "new core.BabelQueue(core.memory(), { deadLetter: { ^stack: true } })", fact: /causes/ },
  { call: "bq.publish('urn', {}, { ^delayMs: 1 })", fact: /companion/ },
  { call: "bq.handle('urn', (_, ctx) => ctx.^replay)", fact: /--bypass/ },
  { call: "bq.handle('urn', (_, ctx) => ctx.schedule?.^name)", fact: /declared/ },
  { call: "new core.RateLimitError(1, { ^keyOnly: true })", fact: /whole queue/ },
  { call: "new core.RateLimitError(1, '', { ^keyOnly: true })", fact: /rateLimit/ },
  { call: "(event: core.BabelQueueEvent) => event.^type", fact: /other fields/ },
  {
    call: "(event: core.BabelQueueEvent) => event.type === 'failed' && event.^error",
    fact: /any value/,
  },
  { call: "new ^Jobs(bq)", fact: /companion/ },
  { call: "new Jobs(bq).^result('id')", fact: /no timeout/ },
  {
    call: "new Jobs(bq).^handle(job, () => 1)",
    fact: /return value is the job's result.*declares/,
  },
  { call: "new Jobs(bq).^status(jobId)", fact: /state, progress and result.*typed by/ },
  { call: "new Jobs(bq).publish('urn', {}, { ^messageId: 'id' })", fact: /makes the job unique/ },
  { call: "new ^Outbox(bq, postgresStore())", fact: /OutboxRelay/ },
];

const PATH = `${root}hovered.ts`;
const PROGRAM = `
import * as core from "./mod.ts";
import { type Job, type JobId, Jobs } from "./features/jobs/mod.ts";
import { Outbox, postgresStore } from "./outbox/mod.ts";
declare const bq: core.BabelQueue;
declare const job: Job<core.MessageDefinition<{ user: number }>, number>;
declare const jobId: JobId<typeof job>;
${CALLS.map(({ call }) => call).join(";\n")}`;

function read(path: string): string {
  return path === PATH ? PROGRAM.replaceAll("^", " ") : readFileSync(path, "utf8");
}

test("hovering over a main class, method or option shows its key fact", () => {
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
  for (const { call, fact } of CALLS) {
    const position = PROGRAM.indexOf(call) + call.indexOf("^") + 1;
    const { documentation } = service.getQuickInfoAtPosition(PATH, position);
    const text = ts.displayPartsToString(documentation).replace(/\s+/g, " ");
    assert.match(text, fact, `${call} shows: ${text}`);
  }
});
