/**
 * Works out which queues a client's handlers expect to be read. `runWorker` and the NestJS module
 * consume them by default.
 *
 * @module
 */

import type { BabelQueueEvent } from "./events.ts";
import type { ClientInternals } from "./internals.ts";
import { queueOf } from "./message.ts";
import { queueNamesOf } from "./queue_options.ts";
import type { HandlerRoute } from "./router.ts";

export type ClientSummary = ReturnType<ClientInternals["summary"]>;

export interface ScheduleTarget {
  readonly name: string;
  readonly urn: string;
  readonly queue: string;
}

/** @param sourceOf Returns the topic that feeds a queue, if the queue's name contains it. */
export function summarizeQueues(
  routes: readonly HandlerRoute[],
  schedules: Iterable<ScheduleTarget>,
  clientQueue: string,
  sourceOf: (queue: string) => string | undefined,
): Pick<ClientSummary, "queues" | "servesEveryQueue" | "scheduleWarnings"> {
  const boundQueues = routes.flatMap(({ queue }) => queue ?? []);
  // A definition may name a topic, which a worker can read only through a subscription.
  const readerOf = (target: string): string =>
    [clientQueue, ...boundQueues].find((queue) => sourceOf(queue) === target) ?? target;
  const queues = new Set(
    routes.map(({ queue, definition }) => queue ?? readerOf(queueOf(definition) ?? clientQueue)),
  );
  const handledUrns = new Set(routes.map(({ urn }) => urn));
  const handledSchedules = [...schedules].filter(({ urn }) => handledUrns.has(urn));
  return {
    queues: [...queues],
    servesEveryQueue: boundQueues.length < routes.length,
    scheduleWarnings(priority): BabelQueueEvent[] {
      const consumed = priority ? queueNamesOf(priority) : [...queues];
      const isUnread = ({ queue }: ScheduleTarget): boolean =>
        !consumed.some((reader) => reader === queue || sourceOf(reader) === queue);
      return handledSchedules.filter(isUnread).map(({ name, queue }) => ({
        level: "warn",
        type: "warning",
        code: "unreadQueue",
        message: `the schedule '${name}' publishes to '${queue}' and has a handler here, but ` +
          "this worker does not consume that queue; list the queues to consume in 'queues'",
      }));
    },
  };
}
