/**
 * Defers each of 20 messages once, fails them all concurrently, and prints a summary of what
 * Sentry's SDK has reported. `sentry_test.ts` runs this program.
 *
 * The arguments are the URL of a module that exports the SDK and the guide's sample, and `plain` or
 * `traced`.
 *
 * @module
 */

import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import process from "node:process";
import { text } from "node:stream/consumers";
import { createGunzip } from "node:zlib";
import { BabelQueue, DeferError, memory } from "../../../mod.ts";
import { otel } from "../../../otel/mod.ts";

interface Report {
  readonly tags: { messageId: string };
  readonly user?: { id: string };
  readonly breadcrumbs: { category?: string; message: string }[];
  readonly contexts: { trace: { trace_id: string } };
}

const URN = "urn:babel:orders:created";
const MESSAGES = 20;
const [sample, mode] = process.argv.slice(2);
const { Sentry, addSample } = await import(sample!);

const reports: Report[] = [];
const server = createServer(async (request, response) => {
  const isZipped = request.headers["content-encoding"] === "gzip";
  const body = await text(isZipped ? request.pipe(createGunzip()) : request);
  const items = body.trim().split("\n").map((line) => JSON.parse(line));
  reports.push(...items.filter((item) => "exception" in item));
  response.end("{}");
});
await once(server.listen(0, "127.0.0.1"), "listening");
Sentry.init({
  dsn: `http://test@127.0.0.1:${(server.address() as AddressInfo).port}/1`,
  ...(mode === "traced" && { enableOpenTelemetrySetup: true, tracesSampleRate: 1 }),
  // The server shares this process, and must not report its own requests.
  integrations: (all: { name: string }[]) => all.filter(({ name }) => name !== "Http"),
});

const finished = new AbortController();
let deadLetters = 0;
const bq = new BabelQueue(memory(), {
  deadLetter: true,
  maxAttempts: 1,
  onEvent({ type }) {
    if (type !== "deadLettered") return;
    deadLetters++;
    if (deadLetters === MESSAGES) finished.abort();
  },
});
bq.use(otel());
addSample(bq);

const headersById = new Map<string, Readonly<Record<string, string>>>();
const allStarted = Promise.withResolvers<void>();
let started = 0;
bq.handle(URN, async (_, { messageId, headers }) => {
  if (!headersById.has(messageId)) {
    headersById.set(messageId, headers);
    throw new DeferError(1);
  }
  Sentry.setUser({ id: messageId });
  Sentry.addBreadcrumb({ category: "order", message: messageId });
  // Wait until every handler has set its user, so that a shared Sentry scope would mix them up.
  started++;
  if (started === MESSAGES) allStarted.resolve();
  await allStarted.promise;
  throw new Error(`Cannot ship ${messageId}`);
});
for (let n = 0; n < MESSAGES; n++) await Sentry.startNewTrace(() => bq.publish(URN, { n }));
await bq.run({ concurrency: MESSAGES, signal: finished.signal });
await bq.close();
await Sentry.close();
server.close();
server.closeAllConnections();

const countReports = (matches: (report: Report, id: string) => unknown): number =>
  reports.filter((report) => matches(report, report.tags.messageId)).length;

console.log(JSON.stringify({
  errors: reports.length,
  deadLetters,
  withOwnUser: countReports(({ user }, id) => user?.id === id),
  withOwnBreadcrumbs: countReports(({ breadcrumbs }, id) => {
    const orderBreadcrumbs = breadcrumbs.filter(({ category }) => category === "order");
    return orderBreadcrumbs.length === 1 && orderBreadcrumbs[0]!.message === id;
  }),
  inTraceOfPublish: countReports(({ contexts }, id) =>
    headersById.get(id)!["traceparent"]?.includes(contexts.trace.trace_id)
  ),
  withSentryHeaders: countReports((_, id) => {
    const { traceparent = "", baggage, "sentry-trace": sentryTrace } = headersById.get(id)!;
    const [, traceId, spanId] = traceparent.split("-");
    return sentryTrace === `${traceId}-${spanId}-1` && baggage?.includes(traceId!);
  }),
}));
