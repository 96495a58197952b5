/**
 * Measures the bundles that a browser or an edge function loads, minified and gzipped. Fails when one
 * exceeds its budget.
 *
 * @module
 */

import { deno, report, root } from "../shell.ts";

const ONCE = 'export { publishOnce } from "../features/edge/mod.ts";';
const PUBLISHER = 'export { BabelPublisher, defineMessage } from "../features/edge/mod.ts";';
const CLIENT = 'export { BabelQueue } from "../mod.ts";';
const SQS = 'export * from "../transports/sqs/fetch/mod.ts";';
const REDIS = 'export { redisHttp } from "../transports/redis/http/mod.ts";';
const HTTP_COMPANION = 'export { redisHttpCompanion } from "../transports/redis/http/mod.ts";';
const JOBS = 'export { Jobs } from "../features/jobs/mod.ts";';
/** It carries the companion, because `companion: true` must work in one file too. */
const FULL_REDIS = 'export { redis } from "../transports/redis/mod.ts";';
const SERVICE_BUS = 'export * from "../transports/azure-service-bus/rest/mod.ts";';

/** A budget is 3 to 5 % above the size, so that a small change fits and a stray import does not. */
const BUNDLES: readonly (readonly [name: string, source: string, budgetKiB: number])[] = [
  ["codec", 'export * from "../core/mod.ts";', 13.5],
  ["publishOnce + sqsFetch", ONCE + SQS, 23.5],
  ["publishOnce + redisHttp", ONCE + REDIS, 15.5],
  ["publishOnce + serviceBusRest", ONCE + SERVICE_BUS, 20.5],
  ["BabelPublisher + redisHttp", PUBLISHER + REDIS, 31],
  ["BabelQueue + sqsFetch", CLIENT + SQS, 83.5],
  ["BabelQueue + redisHttp", CLIENT + REDIS, 81],
  ["BabelQueue + redisHttp + companion", CLIENT + REDIS + HTTP_COMPANION, 116.5],
  ["BabelQueue + redisHttp + companion + Jobs", CLIENT + REDIS + HTTP_COMPANION + JOBS, 127],
  ["BabelQueue + redis, without ioredis", CLIENT + FULL_REDIS, 155],
];

const lines: string[] = [];
const problems: string[] = [];

async function gzippedBytes(source: string): Promise<number> {
  const [entry, bundle] = [`${root}.out/size_entry.ts`, `${root}.out/size_bundle.js`];
  await Deno.writeTextFile(entry, source);
  const { code, output } = await deno([
    "bundle",
    "--platform=browser",
    "--minify",
    "--external=ioredis",
    "--external=node:*",
    "-o",
    bundle,
    entry,
  ]);
  if (code !== 0) throw new Error(`Cannot bundle ${source}: ${output}`);
  const text = await Deno.readTextFile(bundle);
  const isForEdge = !source.includes(FULL_REDIS);
  if (isForEdge && /(from|import)\s*"node:/.test(text)) {
    problems.push(`${source} needs Node's modules`);
  }
  // A warning's code that only the companion emits.
  if (isForEdge && !source.includes(HTTP_COMPANION) && text.includes("companionDown")) {
    problems.push(`${source} carries the companion`);
  }
  const gzip = (await Deno.open(bundle)).readable.pipeThrough(new CompressionStream("gzip"));
  return (await new Response(gzip).bytes()).length;
}

await Deno.mkdir(`${root}.out`, { recursive: true });
for (const [name, source, budgetKiB] of BUNDLES) {
  const [bytes, budget] = [await gzippedBytes(source), budgetKiB * 1_024];
  (bytes > budget ? problems : lines).push(`${name}: ${bytes} bytes gzipped, budget ${budget}`);
}
report(problems, lines.join("\n"));
