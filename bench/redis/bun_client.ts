/**
 * Compares `Bun.redis` with ioredis as the client of the transport.
 *
 * @module
 */

import { bunRedis } from "../../tests/fixtures/bun_clients.ts";
import type { Load } from "../support/load.ts";
import { ratioInTurn, report } from "../support/measure.ts";
import { ours, publishOurs } from "./ours.ts";

/** Reports how many times as fast `Bun.redis` is, for each named load and for a publisher. */
export async function compareClients(
  rounds: number,
  loads: Readonly<Record<string, Load>>,
  { port, count }: Load,
): Promise<void> {
  for (const [work, load] of Object.entries(loads)) {
    for (const layout of ["legacy", "zset"] as const) {
      const [bun, ioredis] = [ours({ layout, connect: bunRedis }), ours({ layout })];
      const value = await ratioInTurn(rounds, () => bun(load), () => ioredis(load));
      report(`Bun.redis / ioredis, ${layout}, ${work}`, value);
    }
  }
  const value = await ratioInTurn(
    rounds,
    () => publishOurs(port, count, { connect: bunRedis }),
    () => publishOurs(port, count),
  );
  report("Bun.redis / ioredis, legacy, publish, 50 in flight, 0.3 KB", value);
}
