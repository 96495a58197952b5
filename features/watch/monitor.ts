/**
 * Serves a worker's liveness and readiness probes and its Prometheus metrics over HTTP.
 *
 * @module
 */

import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { refuseRequest } from "../../internal/util/fetch_request.ts";
import {
  checkOptions,
  duration,
  type OptionCheck,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { withoutSecrets } from "../../internal/util/secrets.ts";
import { Depths } from "./depths.ts";
import { WorkerMetrics } from "./metrics.ts";
import { metricText, type Sample } from "./prometheus.ts";
import { observeRelays } from "./relay_events.ts";

/** Options of {@linkcode monitor}. */
export interface MonitorOptions {
  /**
   * The queues whose depth is fetched from the broker during a scrape. `[]` disables the queries.
   *
   * @default {the queues that the client works on}
   */
  readonly queues?: readonly string[];
  /**
   * `/live` fails when all handler slots of a queue have been busy for this long while messages
   * wait. It should exceed your slowest handler's duration, and must be at least `stallAfterMs`.
   *
   * @default {never}
   */
  readonly maxStallMs?: number;
  /**
   * Outbox relays. `/ready` also fails while any relay is not running or cannot reach its database.
   * `/metrics` includes their rows, unless another monitor counts those.
   *
   * @default {[]}
   */
  readonly relays?: readonly {
    health(): { readonly ok: boolean; readonly reasons: readonly string[] };
  }[];
}

export const MONITOR_CHECKS: Readonly<Record<keyof MonitorOptions, OptionCheck>> = {
  queues: checkQueueNames,
  maxStallMs: /* @__PURE__ */ duration(1),
  relays: checkRelays,
};

const METRICS_CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8";

/** A full Pulsar topic, followed by nothing but closing punctuation. */
const PULSAR_TOPIC = /^persistent:\/(?:\/[\w.-]+){3}['"`)\]}.,:;]*$/;
/** A host in lower case that has no user or port, and is followed by a path. */
const PLAIN_HOST = /(?<=^:\/\/)[a-z\d.-]+(?=\/)/;

/**
 * Creates a fetch handler that serves `/live`, `/ready` and `/metrics` under any path prefix. Call
 * it before `run`, so that it counts from the start. It has no authentication, so keep its port
 * inside your network.
 *
 * - `/live` returns 503 only if the client is closed, a fatal error has stopped it, or `maxStallMs`
 *   is exceeded. A broker outage does not fail it, because a restart would not help.
 * - `/ready` returns 503 and the reasons while `health().ok` is false for the client or any relay.
 * - `/metrics` returns the Prometheus text format.
 *
 * @param source The client, or the threads of `runThreads`.
 * @param options The queues to count, and the relays to check.
 * @returns The handler, for `Deno.serve`, `Bun.serve` or a router.
 * @throws {BabelQueueError} `invalid_option`, naming the option.
 *
 * @example Probe a client
 * ```ts
 * import { BabelQueue, memory, monitor } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory());
 * const fetch = monitor(bq);
 * assert.equal((await fetch(new Request("http://localhost/ready"))).status, 200);
 * await bq.close();
 * ```
 */
export function monitor(
  source: BabelQueue | { readonly watched: object },
  options: MonitorOptions = {},
): (request: Request) => Promise<Response> {
  return createMonitor(source, options, () => []);
}

/** Like `monitor`, but `/ready` also fails while `otherReasons` returns any. */
export function createMonitor(
  source: BabelQueue | { readonly watched: object },
  options: MonitorOptions,
  otherReasons: () => readonly string[],
): (request: Request) => Promise<Response> {
  // For `runThreads`, `watched` stands in for a client, with only the members that `monitor` needs.
  const bq = "watched" in source ? source.watched as BabelQueue : source;
  const { queues, maxStallMs = Infinity, relays = [] } = checkOptions(options, MONITOR_CHECKS);
  const { clock, stallAfterMs } = bq.internals;
  if (maxStallMs < stallAfterMs) {
    refuseOption("maxStallMs", maxStallMs, `at least the client's stallAfterMs (${stallAfterMs})`);
  }
  const metrics = new WorkerMetrics(clock);
  const depths = new Depths(bq, (queue) => metrics.getBacklogAge(queue));
  const startTime: Sample = [{}, clock.now() / 1_000];
  bq.use({ name: metrics.name, handle: metrics.handle, event: metrics.event });
  observeRelays(bq, relays, metrics.event);
  for (const { queue } of bq.health().queues) metrics.startAtZero(queue);
  // Start the failed-publish counters at 0. The threads of `runThreads` have no default queue.
  for (const queue of [bq.internals.queue ?? [], queues ?? []].flat()) {
    metrics.initPublishFailures(queue);
  }

  async function scrape(): Promise<string> {
    const { ok, connected, companion, queues: workers } = bq.health();
    // Waiting retries count too, so that an autoscaler does not take their worker for idle.
    const inFlight = workers.map(({ queue, inFlight, delayedLocally }): Sample => [
      { queue },
      inFlight + delayedLocally,
    ]);
    const pauses = workers.flatMap(({ queue, paused }): Sample[] =>
      paused ? [[{ queue, reason: paused }, 1]] : []
    );
    const windows = workers.map(({ queue, window }): Sample => [{ queue }, window]);
    const stalls = workers.flatMap(({ queue, stalled }): Sample[] =>
      stalled ? [[{ queue, reason: stalled.reason }, (clock.now() - stalled.sinceMs) / 1_000]] : []
    );
    const round = await depths.samples([...new Set(queues ?? workers.map(({ queue }) => queue))]);
    return metricText("bq_ok", "gauge", "1 while the client is healthy.", [[{}, Number(ok)]]) +
      metricText("bq_connected", "gauge", "1 while the client is connected.", [[
        {},
        Number(connected),
      ]]) +
      metricText("bq_start_time_seconds", "gauge", "Unix time at which monitoring started.", [
        startTime,
      ]) +
      (companion
        ? metricText("bq_companion_up", "gauge", "1 while the companion responds.", [[
          {},
          Number(!companion.error),
        ]])
        : "") +
      (relays.length > 0
        ? metricText("bq_outbox_up", "gauge", "1 while every relay can reach its database.", [[
          {},
          Number(relays.every((relay) => relay.health().ok)),
        ]])
        : "") +
      metricText("bq_in_flight", "gauge", "Messages in flight in this worker.", inFlight) +
      metricText("bq_window", "gauge", "Messages in flight or requested by this worker.", windows) +
      metricText(
        "bq_stalled_seconds",
        "gauge",
        "How long messages have been waiting without any being started.",
        stalls,
      ) +
      metricText("bq_paused", "gauge", "1 while a queue is paused.", pauses) +
      metricText("bq_queue_depth", "gauge", "Messages on the broker, by state.", round.samples) +
      metricText(
        "bq_backlog_age_seconds",
        "gauge",
        "Observed waiting time of the oldest ready message.",
        round.ages,
      ) +
      metricText(
        "bq_timer_overdue_seconds",
        "gauge",
        "Age of the oldest overdue timer.",
        round.overdue,
      ) +
      metricText(
        "bq_schedule_late_seconds",
        "gauge",
        "Longest time that a schedule has gone without its next run being stored.",
        round.late,
      ) +
      metrics.text();
  }

  return async (request) => {
    // Hono's `c.req` passes, because it has the method and the full URL. Node's has only a path.
    if (!URL.canParse(request?.url)) refuseRequest("serve the probes and metrics");
    const { method, url } = request;
    const route = /\/(live|ready|metrics)\/?$/.exec(new URL(url).pathname)?.[1];
    if (route === undefined) return respond(404, "Not found. Use /live, /ready or /metrics\n");
    if (method !== "GET" && method !== "HEAD") return respond(405, "", { allow: "GET, HEAD" });
    if (route === "metrics") {
      return respond(200, await scrape(), { "content-type": METRICS_CONTENT_TYPE });
    }
    const { ok, alive, reasons, queues: workers } = bq.health();
    const stallReasons = route === "ready" ? [] : workers.flatMap(({ queue, stalled }) => {
      const stalledMs = stalled?.reason === "handlersBusy" ? clock.now() - stalled.sinceMs : 0;
      return stalledMs >= maxStallMs
        ? `no handler on '${queue}' has finished in the last ${stalledMs} ms`
        : [];
    });
    const unhealthyRelays = route === "live"
      ? []
      : relays.map((relay) => relay.health()).filter(({ ok }) => !ok);
    const notReadyReasons = route === "live" ? [] : otherReasons();
    const allReasons = [
      ...reasons,
      ...notReadyReasons,
      ...stallReasons,
      ...unhealthyRelays.flatMap(({ reasons }) => reasons),
    ];
    return (route === "live"
        ? alive && stallReasons.length === 0
        : ok && unhealthyRelays.length === 0 && notReadyReasons.length === 0)
      ? respond(200, "ok\n")
      : respond(503, `${withoutUrlSecrets(allReasons.join("\n"))}\n`);
  };
}

/**
 * The probes need no login, and a reason can quote an error with a URL. Only URLs are redacted,
 * because a queue's name can look like a key. A Pulsar topic is such a name in the form of a URL.
 */
function withoutUrlSecrets(text: string): string {
  return text.replace(
    /(persistent|)(:\/\/\S+)/g,
    (url, pulsarScheme: string, afterScheme: string) =>
      PULSAR_TOPIC.test(url) ? url : pulsarScheme + redactUrl(afterScheme),
  );
}

/**
 * Redacts a URL from its `://` on. `withoutSecrets` takes the host and the path for one word, so a
 * path that looks like a key also hides which host is down. The host is then put back, unless it
 * could be a key itself.
 */
function redactUrl(afterScheme: string): string {
  const redacted = withoutSecrets(afterScheme);
  const host = PLAIN_HOST.exec(afterScheme)?.[0];
  return redacted.startsWith(":***") && host !== undefined && withoutSecrets(host) === host
    ? `://${host}/${redacted.slice(1)}`
    : redacted;
}

function respond(status: number, text: string, headers: Record<string, string> = {}): Response {
  return new Response(text, { status, headers: { "cache-control": "no-store", ...headers } });
}

function checkRelays(name: string, value: unknown): void {
  if (!Array.isArray(value) || value.some((relay) => typeof relay?.health !== "function")) {
    refuseOption(name, value, "an array of OutboxRelay");
  }
}

function checkQueueNames(name: string, value: unknown): void {
  if (!Array.isArray(value)) refuseOption(name, value, "an array of queue names");
  for (const queue of value as unknown[]) plainName(name, queue);
}
