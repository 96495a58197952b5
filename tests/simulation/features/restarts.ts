/**
 * Rule 12: with `restart: "finished"`, each burst of publishes runs an ended job once more, and gives its own result.
 * Only a kill repeats a run. It comes after the end of a history, so it changes nothing that a seed draws before.
 *
 * @module
 */

import { Client } from "./client.ts";
import type { Work } from "./work.ts";
import type { World } from "./world.ts";

const RULE = "12 a finished job runs once for each restart";

const ROUNDS = [1, 2, 3];
/** A run outlasts the publishes of its burst. In milliseconds. */
const RUN_MS = 500;

/** Two publishers race for one id. Its second start needs a retry, and in half of the histories loses its worker. */
export async function restartJobs(world: World): Promise<void> {
  const { chance, log, producer } = world;
  const work = world.works.findLast((one) =>
    one.isJob && !one.parent && !one.isCancelled && !one.isLeftWaiting
  );
  if (work === undefined) return;
  world.rules.length = 0;

  const runs: unknown[] = [];
  const rival = new Client(world, "second producer");
  const options = { messageId: work.id!, key: work.key, restart: "finished" } as const;
  const kills = chance.hits(0.5);
  let worker = startWorker(world, work, runs);
  for (const round of ROUNDS) {
    const data = { ...work.data, round };
    await Promise.all([producer, rival].map(({ jobs }) => jobs!.publish(work.urn, data, options)));
    const isKilled = kills && round === 2;
    if (isKilled) {
      await producer.clock.sleep(chance.between(0, 4 * RUN_MS));
      worker.kill();
      worker = startWorker(world, work, runs);
    }
    const result = await rival.jobs!.result(work.id!).catch(String);
    const count = runs.filter((one) => one === round).length;
    if (result !== round || (count > 1 && !isKilled)) {
      world.broken(RULE, `start ${round} of ${work} gives ${result} after ${count} runs`);
    }
    log.seen.add(`restarted ${isKilled ? "after a kill" : work.kind}`);
  }
  await Promise.all([worker.stop(), rival.stop()]);
}

function startWorker(world: World, { urn }: Work, runs: unknown[]): Client {
  const worker = new Client(world, "worker of restarts");
  worker.jobs!.handle(urn, async ({ round }, ctx) => {
    if (round === 2 && ctx.attempt === 1) throw new Error("not yet");
    runs.push(round);
    await worker.clock.sleep(RUN_MS);
    return round;
  }, { maxAttempts: 5 });
  void worker.bq.run();
  return worker;
}
