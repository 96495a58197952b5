/**
 * Collects the output that someone without the encryption key can read, so that `canary_test.ts`
 * can search it for personal data.
 *
 * @module
 */

import { inspector } from "@bq/cli/inspector";
import assert from "node:assert/strict";
import { dump, type Service, user, Welcome } from "./service.ts";
import { READABLE } from "./values.ts";

/** Returns the contents of the service's spans as text. */
export function dumpSpans({ spans }: Service): string {
  return spans()
    .map(({ name, attributes, events, status, links }) =>
      dump({ name, attributes, events, status, links })
    )
    .join("\n");
}

/** Returns the metrics for Prometheus, and the responses of the health probes. */
export async function fetchProbes({ probes }: Service): Promise<string> {
  const responses: string[] = [];
  for (const path of ["/metrics", "/live", "/ready"]) {
    const response = await probes(new Request(`http://localhost${path}`));
    responses.push(await response.text());
  }
  return responses.join("\n");
}

/** Publishes a message, runs the read-only commands, and returns all command output so far. */
export async function collectCommandOutput({ command, terminal }: Service): Promise<string> {
  const traceId = crypto.randomUUID();
  const stdin = JSON.stringify(user("waiting"));
  await command(`publish ${Welcome.urn} - --trace-id ${traceId}`, { stdin });
  const views = [
    "stats",
    "workers",
    "doctor users",
    "peek users",
    `trace ${traceId} users`,
    "dlq groups users.dlq",
    "dlq ls users.dlq",
    `dlq show users.dlq ${READABLE.id}-cause --full`,
    "timers list",
    "schedules list",
    "jobs list --state failed",
    "jobs show report",
  ];
  for (const line of views) {
    await command(line);
    await command(`${line} --json`);
  }
  await command("export users.dlq");
  await command("timers export users");
  return terminal.join("\n");
}

/** Follows the links of the inspector, and returns all pages and downloads. */
export async function crawlInspector({ bq }: Service): Promise<string> {
  const handler = inspector(bq, { authorize: () => true, write: true });
  const links = new Set(["/", "/metrics", "/jobs?id=report"]);
  const opened = new Set<string>();
  const pages: string[] = [];
  for (const link of links) {
    const url = new URL(link, "http://localhost");
    const response = await handler(new Request(url));
    const page = await response.text();
    pages.push(page);
    if (response.ok) opened.add(url.pathname);
    // A filtered page links to ever longer filters, which show the same messages.
    if (url.searchParams.has("where")) continue;
    for (const [, href] of page.matchAll(/href="(\/[^"#]*)/g)) {
      links.add(href!.replaceAll("&amp;", "&"));
    }
  }
  const required = [
    "/causes",
    "/messages",
    "/message",
    "/bytes",
    "/export",
    "/edit",
    "/trace",
    "/jobs",
    "/workers",
    "/metrics",
  ];
  const unopened = required.filter((path) => !opened.has(path));
  assert.deepEqual(unopened, [], `these pages did not open: ${unopened.join(", ")}`);
  return pages.join("\n");
}
