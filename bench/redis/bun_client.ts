/**
 * Compares `Bun.redis` with ioredis as the Redis transport's client. `redis.bench.ts` runs this
 * only on Bun.
 *
 * `Bun.redis` is slower with large bodies. It decodes every reply as UTF-8, so the server must scan
 * each body for bytes to escape.
 *
 * @module
 */

import { bunRedis } from "../../tests/fixtures/bun_clients.ts";
import type { Load } from "../support/load.ts";
import { ratioInTurn, report } from "../support/measure.ts";
import { ourWorker, publishOurs } from "./ours.ts";

/**
 * Reports the throughput with `Bun.redis` relative to ioredis. It measures a worker for each entry
 * of `loadsByTitle`, on both of the transport's key layouts, and then a publisher.
 */
export async function compareClients(
  rounds: number,
  loadsByTitle: Readonly<Record<string, Load>>,
  { port, count }: Load,
): Promise<void> {
  for (const [title, load] of Object.entries(loadsByTitle)) {
    for (const layout of ["legacy", "zset"] as const) {
      const [bun, ioredis] = [ourWorker({ layout, connect: bunRedis }), ourWorker({ layout })];
      const ratio = await ratioInTurn(rounds, () => bun(load), () => ioredis(load));
      report(`Bun.redis / ioredis, ${layout}, ${title}`, ratio);
    }
  }
  const ratio = await ratioInTurn(
    rounds,
    () => publishOurs(port, count, { connect: bunRedis }),
    () => publishOurs(port, count),
  );
  report("Bun.redis / ioredis, legacy, publish, 50 in flight, 0.3 KB", ratio);
}
