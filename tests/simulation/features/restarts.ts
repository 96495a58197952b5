/**
 * Rule 12: with `restart: "finished"`, each burst of publishes runs a finished job once more, and
 * yields that run's result. Only a killed worker may cause an extra run.
 *
 * The check follows the main simulation, so it does not change what a seed draws before it.
 *
 * @module
 */

import { Client } from "./client.ts";
import type { Work } from "./work.ts";
import type { World } from "./world.ts";

const RULE = "12 a finished job runs once for each restart";

const ROUNDS = [1, 2, 3];
/** Long enough for a run to outlast all the publishes of its burst. */
const RUN_MS = 500;

/**
 * Restarts one job in three rounds, in each of which two producers race to publish its id. The
 * second round needs a retry, and for half of the seeds its worker is killed.
 */
export async function restartJobs(world: World): Promise<void> {
  const { chance, log, producer } = world;
  const work = world.works.findLast((job) =>
    job.isJob && !job.parent && !job.isCancelled && !job.isLeftWaiting
  );
  if (work === undefined) return;
  world.rules.length = 0;

  const roundsRun: unknown[] = [];
  const rival = new Client(world, "second producer");
  const options = { messageId: work.id!, key: work.key, restart: "finished" } as const;
  const shouldKill = chance.hits(0.5);
  let worker = startWorker(world, work, roundsRun);
  for (const round of ROUNDS) {
    const data = { ...work.data, round };
    await Promise.all([producer, rival].map(({ jobs }) => jobs!.publish(work.urn, data, options)));
    const isKilled = shouldKill && round === 2;
    if (isKilled) {
      await producer.clock.sleep(chance.between(0, 4 * RUN_MS));
      worker.kill();
      worker = startWorker(world, work, roundsRun);
    }
    const result = await rival.jobs!.result(work.id!).catch(String);
    const runCount = roundsRun.filter((ran) => ran === round).length;
    if (result !== round || (runCount > 1 && !isKilled)) {
      world.broken(RULE, `start ${round} of ${work} gives ${result} after ${runCount} runs`);
    }
    log.seen.add(`restarted ${isKilled ? "after a kill" : work.kind}`);
  }
  await Promise.all([worker.stop(), rival.stop()]);
}

function startWorker(world: World, { urn }: Work, roundsRun: unknown[]): Client {
  const worker = new Client(world, "worker of restarts");
  worker.jobs!.handle(urn, async ({ round }, ctx) => {
    if (round === 2 && ctx.attempt === 1) throw new Error("not yet");
    roundsRun.push(round);
    await worker.clock.sleep(RUN_MS);
    return round;
  }, { maxAttempts: 5 });
  void worker.bq.run();
  return worker;
}
