/**
 * `deno task size`: measures the bundles that a browser or an edge function loads, minified and
 * gzipped. Fails if a bundle exceeds its budget, or if an edge bundle imports Node's modules or
 * includes the companion (an optional store for timers and job records) without asking for it.
 *
 * @module
 */

import { deno, report, root } from "../shell.ts";

// A bundle's entry file is a concatenation of these statements.
const PUBLISH_ONCE = 'export { publishOnce } from "../features/edge/mod.ts";';
const PUBLISHER = 'export { BabelPublisher, defineMessage } from "../features/edge/mod.ts";';
const CLIENT = 'export { BabelQueue } from "../mod.ts";';
const SQS_FETCH = 'export * from "../transports/sqs/fetch/mod.ts";';
const REDIS_HTTP = 'export { redisHttp } from "../transports/redis/http/mod.ts";';
const HTTP_COMPANION = 'export { redisHttpCompanion } from "../transports/redis/http/mod.ts";';
const JOBS = 'export { Jobs } from "../features/jobs/mod.ts";';
/** Includes the companion, because `companion: true` must also work in a single-file bundle. */
const FULL_REDIS = 'export { redis } from "../transports/redis/mod.ts";';
const SERVICE_BUS = 'export * from "../transports/azure-service-bus/rest/mod.ts";';

/** Each budget is just above the size. A fix may raise it by what it needs. */
const BUNDLES: readonly (readonly [name: string, source: string, budgetKiB: number])[] = [
  ["codec", 'export * from "../core/mod.ts";', 14.7],
  ["publishOnce + sqsFetch", PUBLISH_ONCE + SQS_FETCH, 26.4],
  ["publishOnce + redisHttp", PUBLISH_ONCE + REDIS_HTTP, 17.8],
  ["publishOnce + serviceBusRest", PUBLISH_ONCE + SERVICE_BUS, 22.5],
  ["BabelPublisher + redisHttp", PUBLISHER + REDIS_HTTP, 37.5],
  ["BabelQueue + sqsFetch", CLIENT + SQS_FETCH, 118.4],
  ["BabelQueue + redisHttp", CLIENT + REDIS_HTTP, 115.4],
  ["BabelQueue + redisHttp + companion", CLIENT + REDIS_HTTP + HTTP_COMPANION, 166.1],
  [
    "BabelQueue + redisHttp + companion + Jobs",
    CLIENT + REDIS_HTTP + HTTP_COMPANION + JOBS,
    193.8,
  ],
  ["BabelQueue + redis, without ioredis", CLIENT + FULL_REDIS, 210],
];

const withinBudgetLines: string[] = [];
const problems: string[] = [];

/** Bundles `source` and returns its gzipped size. Also records a problem for unwanted imports. */
async function measureBundle(source: string): Promise<number> {
  const [entryPath, bundlePath] = [`${root}.out/size_entry.ts`, `${root}.out/size_bundle.js`];
  await Deno.writeTextFile(entryPath, source);
  const { code, output } = await deno([
    "bundle",
    "--platform=browser",
    "--minify",
    "--external=ioredis",
    "--external=node:*",
    "-o",
    bundlePath,
    entryPath,
  ]);
  if (code !== 0) throw new Error(`Cannot bundle ${source}: ${output}`);
  const bundleCode = await Deno.readTextFile(bundlePath);
  const isForEdge = !source.includes(FULL_REDIS);
  if (isForEdge && /(from|import)\s*"node:/.test(bundleCode)) {
    problems.push(`${source} needs Node's modules`);
  }
  // Only the companion emits the warning `companionDown`, so that string reveals its presence.
  if (isForEdge && !source.includes(HTTP_COMPANION) && bundleCode.includes("companionDown")) {
    problems.push(`${source} carries the companion`);
  }
  const gzip = (await Deno.open(bundlePath)).readable.pipeThrough(new CompressionStream("gzip"));
  return (await new Response(gzip).bytes()).length;
}

await Deno.mkdir(`${root}.out`, { recursive: true });
for (const [name, source, budgetKiB] of BUNDLES) {
  const [bytes, budgetBytes] = [await measureBundle(source), budgetKiB * 1_024];
  (bytes > budgetBytes ? problems : withinBudgetLines).push(
    `${name}: ${bytes} bytes gzipped, budget ${budgetBytes}`,
  );
}
report(problems, withinBudgetLines.join("\n"));
