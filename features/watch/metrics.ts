/**
 * Counts what a worker does, from its events and its handlers.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import { ownObserver, type Plugin } from "../../runtime/api/plugin.ts";
import { BacklogAge } from "./backlog_age.ts";
import { OutboxMetrics } from "./outbox_metrics.ts";
import { Counter, Histogram, LabelValues } from "./prometheus.ts";
import { PublishFailures } from "./publish_failures.ts";

/** The events of each counter. The label is the type of the event. */
const OUTCOMES = ["handled", "failed", "deferred", "unknown_urn", "poison", "gated"];
const SETTLEMENTS = ["retried", "released", "returned", "left", "deadLettered", "dropped"];
const PROBLEMS = [
  "receiveFailed",
  "dependencyFailed",
  "leaseLost",
  "expired",
  "writeFailed",
  "settleFailed",
];

/** The metrics that grow with each message. As a plugin, it sees the events and the handlers. */
export class WorkerMetrics implements Plugin {
  readonly name: string = "monitor";
  readonly #clock: Clock;
  readonly #queues: LabelValues = new LabelValues();
  readonly #urns: LabelValues = new LabelValues();
  readonly #ages: Map<string, BacklogAge> = new Map();
  readonly #outbox: OutboxMetrics;
  readonly #publishFailures: PublishFailures = new PublishFailures();
  readonly #threadDeaths: Counter = new Counter(
    "bq_thread_deaths_total",
    "Threads of runThreads that have crashed.",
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
    "Time in the handler.",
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

  /** Returns the age of a queue's backlog. It learns of the queue's deliveries from the first call on. */
  ageOf(queue: string): BacklogAge {
    if (!this.#ages.has(queue)) this.#ages.set(queue, new BacklogAge(this.#clock));
    return this.#ages.get(queue)!;
  }

  readonly handle: NonNullable<Plugin["handle"]> = (ctx, next) => {
    const createdAtMs: unknown = ctx.attempt === 1 && ctx.envelope.meta.created_at;
    if (typeof createdAtMs === "number") {
      const ageMs = this.#clock.now() - createdAtMs;
      this.#ages.get(ctx.queue)?.started(ageMs);
      const seconds = Math.max(0, ageMs) / 1_000;
      this.#queueTime.observe({ queue: this.#queues.of(ctx.queue) }, seconds);
    }
    return next();
  };

  readonly event: (event: BabelQueueEvent) => void = ownObserver((event) => {
    if (event.type === "started") return event.queues.forEach((queue) => this.startAtZero(queue));
    if (event.type === "threadDied") return this.#threadDeaths.add({});
    if (event.type === "publishFailed") return this.#publishFailures.add(event.queue, event.count);
    if ("table" in event) return this.#outbox.event(event);
    if (!("queue" in event)) return;
    const { type } = event;
    if (OUTCOMES.includes(type) || type === "tickSkipped") this.#ages.get(event.queue)?.delivered();
    const queue = this.#queues.of(event.queue);
    if (SETTLEMENTS.includes(type)) this.#settlements.add({ queue, settlement: type });
    else if (PROBLEMS.includes(type)) this.#problems.add({ queue, problem: type });
    else if ("durationMs" in event) {
      const urn = this.#urns.of(event.urn);
      this.#outcomes.add({ queue, urn, outcome: type });
      this.#handlerTime.observe({ queue, urn }, event.durationMs / 1_000);
    } else if (OUTCOMES.includes(type)) {
      // Any producer can invent a URN, so only those with a handler become a label.
      const urn = event.type === "deferred" ? this.#urns.of(event.urn) : "";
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

  /** Begins the count of failed publishes to a queue at 0. */
  mayPublishTo(queue: string): void {
    this.#publishFailures.expect(queue);
  }

  /**
   * Begins the counters of a worker's queue at 0, since `increase()` misses a first value. The deliveries are
   * left to the queries, because every URN on every queue would be too many series.
   */
  startAtZero(name: string): void {
    this.mayPublishTo(name);
    const queue = this.#queues.of(name);
    for (const settlement of SETTLEMENTS) this.#settlements.add({ queue, settlement }, 0);
    for (const problem of PROBLEMS) this.#problems.add({ queue, problem }, 0);
  }
}
