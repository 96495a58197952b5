/**
 * Keeps the Prometheus counters and histograms that `monitor` serves. They are fed by the client's
 * events and by a hook around its handlers, and need no broker queries.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import {
  markBuiltInMiddleware,
  markBuiltInObserver,
  type Plugin,
} from "../../runtime/api/plugin.ts";
import { BacklogAge } from "./backlog_age.ts";
import { OutboxMetrics } from "./outbox_metrics.ts";
import { Counter, Histogram, LabelValues } from "./prometheus.ts";
import { PublishFailures } from "./publish_failures.ts";

// The event types that each of three counters counts. The type becomes the label's value.
const OUTCOME_EVENTS = ["handled", "failed", "deferred", "unknown_urn", "poison", "gated"];
const SETTLEMENT_EVENTS = ["retried", "released", "returned", "left", "deadLettered", "dropped"];
const PROBLEM_EVENTS = [
  "receiveFailed",
  "dependencyFailed",
  "leaseLost",
  "expired",
  "writeFailed",
  "settleFailed",
];

/** A plugin that records metrics for each message. `text` renders them for a scrape. */
export class WorkerMetrics implements Plugin {
  readonly name: string = "monitor";
  readonly #clock: Clock;
  readonly #queueLabels: LabelValues = new LabelValues();
  readonly #urnLabels: LabelValues = new LabelValues();
  readonly #backlogAges: Map<string, BacklogAge> = new Map();
  readonly #outbox: OutboxMetrics;
  readonly #publishFailures: PublishFailures = new PublishFailures();
  readonly #threadDeaths: Counter = new Counter(
    "bq_thread_deaths_total",
    "Crashes of threads started by runThreads.",
  );
  readonly #outcomes: Counter = new Counter("bq_deliveries_total", "Deliveries, by outcome.");
  readonly #settlements: Counter = new Counter(
    "bq_settlements_total",
    "Deliveries that were not handled, by settlement.",
  );
  readonly #problems: Counter = new Counter(
    "bq_problems_total",
    "Failures of the broker or a dependency, by event.",
  );
  readonly #handlerTime: Histogram = new Histogram(
    "bq_handler_duration_seconds",
    "Time spent in the handler.",
    [
      0.005,
      0.025,
      0.1,
      0.25,
      1,
      2.5,
      10,
      30,
      60,
      120,
      300,
      600,
      1_800,
      3_600,
      10_800,
      28_800,
      86_400,
    ],
  );
  readonly #queueTime: Histogram = new Histogram(
    "bq_queue_time_seconds",
    "Time from the publish to the first attempt.",
    [0.01, 0.1, 1, 5, 30, 60, 300, 1_800, 7_200, 21_600, 86_400],
  );

  constructor(clock: Clock) {
    this.#clock = clock;
    this.#outbox = new OutboxMetrics(clock);
    this.#threadDeaths.add({}, 0);
  }

  /** Returns a queue's backlog tracker. It sees only the deliveries after the first such call. */
  getBacklogAge(queue: string): BacklogAge {
    if (!this.#backlogAges.has(queue)) this.#backlogAges.set(queue, new BacklogAge(this.#clock));
    return this.#backlogAges.get(queue)!;
  }

  /** Measures the time from publish to the start of a message's first attempt. */
  readonly handle: NonNullable<Plugin["handle"]> = markBuiltInMiddleware((ctx, next) => {
    const createdAtMs: unknown = ctx.attempt === 1 && ctx.envelope.meta.created_at;
    if (typeof createdAtMs === "number") {
      const ageMs = this.#clock.now() - createdAtMs;
      this.#backlogAges.get(ctx.queue)?.started(ageMs);
      const seconds = Math.max(0, ageMs) / 1_000;
      this.#queueTime.observe({ queue: this.#queueLabels.of(ctx.queue) }, seconds);
    }
    return next();
  });

  /** Updates the metrics. `markBuiltInObserver` exempts the hook from the throttling of `publishFailed`. */
  readonly event: (event: BabelQueueEvent) => void = markBuiltInObserver((event) => {
    if (event.type === "started") return event.queues.forEach((queue) => this.startAtZero(queue));
    if (event.type === "threadDied") return this.#threadDeaths.add({});
    if (event.type === "publishFailed") return this.#publishFailures.add(event.queue, event.count);
    if ("table" in event) return this.#outbox.event(event);
    if (!("queue" in event)) return;
    const { type } = event;
    // A scheduled message that was skipped has no outcome event, but it has left the backlog too.
    if (OUTCOME_EVENTS.includes(type) || type === "tickSkipped") {
      this.#backlogAges.get(event.queue)?.recordDelivery();
    }
    const queue = this.#queueLabels.of(event.queue);
    if (SETTLEMENT_EVENTS.includes(type)) this.#settlements.add({ queue, settlement: type });
    else if (PROBLEM_EVENTS.includes(type)) this.#problems.add({ queue, problem: type });
    else if ("durationMs" in event) {
      const urn = this.#urnLabels.of(event.urn);
      this.#outcomes.add({ queue, urn, outcome: type });
      this.#handlerTime.observe({ queue, urn }, event.durationMs / 1_000);
    } else if (OUTCOME_EVENTS.includes(type)) {
      // Any producer can invent a URN, so only URNs that have a handler become label values.
      const urn = event.type === "deferred" ? this.#urnLabels.of(event.urn) : "";
      this.#outcomes.add({ queue, urn, outcome: type });
    }
  });

  text(): string {
    return [
      this.#outcomes,
      this.#settlements,
      this.#problems,
      this.#publishFailures,
      this.#handlerTime,
      this.#queueTime,
      this.#threadDeaths,
      this.#outbox,
    ]
      .map((metric) => metric.text()).join("");
  }

  /** Starts a queue's failed-publish counter at 0. */
  initPublishFailures(queue: string): void {
    this.#publishFailures.startAtZero(queue);
  }

  /**
   * Starts a queue's counters at 0, because PromQL's `increase()` misses a series' first value.
   * `bq_deliveries_total` is left out, because every URN on every queue would be too many series.
   * PromQL queries on that counter must allow for the missing 0.
   */
  startAtZero(queueName: string): void {
    this.initPublishFailures(queueName);
    const queue = this.#queueLabels.of(queueName);
    for (const settlement of SETTLEMENT_EVENTS) this.#settlements.add({ queue, settlement }, 0);
    for (const problem of PROBLEM_EVENTS) this.#problems.add({ queue, problem }, 0);
  }
}
