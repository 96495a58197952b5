/**
 * Sets up queues whose messages wait for a cap, a rate limit or a priority. A handler runs until the
 * crew closes, so the figures do not change while a test reads them.
 *
 * @module
 */

import type { BabelQueue, RunOptions } from "@bq/core";
import type { Crew } from "./crew.ts";

const URN = "urn:shop:report:build";

/** Returns the key of a message that `publish` has sent. */
export const byCustomer = ({ data }: { data: Record<string, unknown> }): string =>
  `${data.customer}`;

/** Publishes `count` messages with the same data. */
export async function publish(
  crew: Crew,
  queue: string,
  count: number,
  data: { customer: string; tokens?: number; isQuick?: boolean },
): Promise<void> {
  const messages = Array.from({ length: count }, () => ({ message: URN, data, queue }));
  await crew.client().publishMany(messages);
}

/** Starts a worker whose handler returns only for a message with `isQuick`. */
export function startWorker(crew: Crew, name: string, options: RunOptions): BabelQueue {
  const worker = crew.client(name);
  worker.handle(URN, ({ isQuick }) => isQuick ? undefined : crew.closing);
  crew.run(worker, options);
  return worker;
}

/** Starts two workers on `reports` and `exports`, where each customer may run two handlers. */
export function startCapped(crew: Crew, fair?: boolean): BabelQueue[] {
  const concurrency = {
    max: 4,
    key: byCustomer,
    shared: { perKey: 2 },
    ...(fair !== undefined && { fair }),
  };
  return ["web-1", "web-2"].map((name) =>
    startWorker(crew, name, { priority: ["reports", "exports"], concurrency })
  );
}
