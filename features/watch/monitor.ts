/**
 * The fetch handler for probes and scrapes.
 *
 * @module
 */

import type { BabelQueue } from "../../runtime/babel_queue.ts";
import {
  checkOptions,
  duration,
  plainName,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { Depths } from "./depths.ts";
import { WorkerMetrics } from "./metrics.ts";
import { metricText, type Sample } from "./prometheus.ts";

/** Options of {@linkcode monitor}. */
export interface MonitorOptions {
  /**
   * The queues whose depth a scrape asks the broker for. `[]` asks nothing.
   *
   * @default {the queues that the client works on}
   */
  readonly queues?: readonly string[];
  /**
   * `/live` fails when every handler slot of a queue has been in use for this long while messages
   * wait, in milliseconds. Set it above your longest handler, and not below `stallAfterMs`.
   *
   * @default {never}
   */
  readonly maxStallMs?: number;
  /**
   * Relays of an outbox. `/ready` also fails while one of them does not run, or cannot reach its database.
   *
   * @default {[]}
   */
  readonly relays?: readonly {
    health(): { readonly ok: boolean; readonly reasons: readonly string[] };
  }[];
}

const METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8";

/**
 * Creates a fetch handler that answers `/live`, `/ready` and `/metrics`, under any path. Call it
 * before `run`, so that it counts from the start. It has no authentication, so keep its port inside
 * your network.
 *
 * - `/live` is 503 only when the client is closed or a fatal error has ended its work, or by `maxStallMs`. A
 *   restart does not help against a broker that is down.
 * - `/ready` is 503 while `health().ok` is false, for the client or one of `relays`, and lists the reasons.
 * - `/metrics` is in the text format of Prometheus.
 *
 * @param source The client, or the threads of `runThreads`.
 * @param options The queues to count, and the relays to ask.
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
  const bq = "watched" in source ? source.watched as BabelQueue : source;
  const checks = { queues: queueNames, maxStallMs: duration(1), relays: relayList };
  const { queues, maxStallMs = Infinity, relays = [] } = checkOptions(options, checks);
  const { clock, stallAfterMs } = bq.internals;
  if (maxStallMs < stallAfterMs) {
    refuseOption("maxStallMs", maxStallMs, `at least the client's stallAfterMs, ${stallAfterMs}`);
  }
  const metrics = new WorkerMetrics(clock);
  const depths = new Depths(bq, (queue) => metrics.ageOf(queue));
  const started: Sample = [{}, clock.now() / 1_000];
  bq.use({ name: metrics.name, handle: metrics.handle, event: metrics.event });
  for (const { queue } of bq.health().queues) metrics.startAtZero(queue);
  // The threads of `runThreads` have no default queue.
  for (const queue of [bq.internals.queue ?? [], queues ?? []].flat()) metrics.mayPublishTo(queue);

  async function scrape(): Promise<string> {
    const { ok, connected, companion, queues: workers } = bq.health();
    const inFlight = workers.map(({ queue, inFlight }): Sample => [{ queue }, inFlight]);
    const pauses = workers.flatMap(({ queue, paused }): Sample[] =>
      paused ? [[{ queue, reason: paused }, 1]] : []
    );
    const windows = workers.map(({ queue, window }): Sample => [{ queue }, window]);
    const stalls = workers.flatMap(({ queue, stalled }): Sample[] =>
      stalled ? [[{ queue, reason: stalled.reason }, (clock.now() - stalled.sinceMs) / 1_000]] : []
    );
    const depth = await depths.samples([...new Set(queues ?? workers.map(({ queue }) => queue))]);
    return metricText("bq_ok", "gauge", "1 while the client is healthy.", [[{}, Number(ok)]]) +
      metricText("bq_connected", "gauge", "1 while it is connected.", [[{}, Number(connected)]]) +
      metricText("bq_start_time_seconds", "gauge", "Unix time of the start.", [started]) +
      (companion
        ? metricText("bq_companion_up", "gauge", "1 while the companion answers.", [[
          {},
          Number(!companion.error),
        ]])
        : "") +
      (relays.length > 0
        ? metricText("bq_outbox_up", "gauge", "1 while each relay reaches its database.", [[
          {},
          Number(relays.every((relay) => relay.health().ok)),
        ]])
        : "") +
      metricText("bq_in_flight", "gauge", "Messages in flight in this worker.", inFlight) +
      metricText("bq_window", "gauge", "Messages in flight or requested by this worker.", windows) +
      metricText(
        "bq_stalled_seconds",
        "gauge",
        "Time in which none of the waiting messages has started.",
        stalls,
      ) +
      metricText("bq_paused", "gauge", "1 while a queue is paused.", pauses) +
      metricText("bq_queue_depth", "gauge", "Messages on the broker, by state.", depth.samples) +
      metricText(
        "bq_backlog_age_seconds",
        "gauge",
        "Time for which the oldest ready message has been seen to wait.",
        depth.ages,
      ) +
      metricText(
        "bq_timer_overdue_seconds",
        "gauge",
        "Age of the oldest overdue timer.",
        depth.overdue,
      ) +
      metricText(
        "bq_schedule_late_seconds",
        "gauge",
        "Longest time for which a schedule has had no next tick.",
        depth.late,
      ) +
      metrics.text();
  }

  return async ({ method, url }) => {
    const route = /\/(live|ready|metrics)\/?$/.exec(new URL(url).pathname)?.[1];
    if (route === undefined) return answer(404, "Ask for /live, /ready or /metrics\n");
    if (method !== "GET" && method !== "HEAD") return answer(405, "", { allow: "GET, HEAD" });
    if (route === "metrics") return answer(200, await scrape(), { "content-type": METRICS_TYPE });
    const { ok, alive, reasons, queues: workers } = bq.health();
    const hung = route === "ready" ? [] : workers.flatMap(({ queue, stalled }) => {
      const forMs = stalled?.reason === "handlersBusy" ? clock.now() - stalled.sinceMs : 0;
      return forMs >= maxStallMs ? `no handler of '${queue}' has ended for ${forMs} ms` : [];
    });
    const blocked = route === "live"
      ? []
      : relays.map((relay) => relay.health()).filter(({ ok }) => !ok);
    const all = [...reasons, ...hung, ...blocked.flatMap(({ reasons }) => reasons)];
    return (route === "live" ? alive && hung.length === 0 : ok && blocked.length === 0)
      ? answer(200, "ok\n")
      : answer(503, `${all.join("\n")}\n`);
  };
}

function answer(status: number, text: string, headers: Record<string, string> = {}): Response {
  return new Response(text, { status, headers: { "cache-control": "no-store", ...headers } });
}

function relayList(name: string, value: unknown): void {
  if (!Array.isArray(value) || value.some((relay) => typeof relay?.health !== "function")) {
    refuseOption(name, value, "an array of OutboxRelay");
  }
}

function queueNames(name: string, value: unknown): void {
  if (!Array.isArray(value)) refuseOption(name, value, "an array of names");
  for (const queue of value as unknown[]) plainName(name, queue);
}
