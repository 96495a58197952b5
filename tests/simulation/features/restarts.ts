/**
 * Checks rule 12 of the feature simulation: when producers concurrently publish a finished job's id
 * with `restart: "finished"`, the job runs once more and has that run's result. Only a killed
 * worker may cause an extra run.
 *
 * The check runs after the main simulation, so that its random draws do not affect that run.
 *
 * @module
 */

import { Client } from "./client.ts";
import type { Work } from "./work.ts";
import type { World } from "./world.ts";

const RULE = "12 a finished job runs once for each restart";

const ROUNDS = [1, 2, 3];
/** The handler's duration. It is long enough for both publishes of a round to finish first. */
const HANDLER_MS = 500;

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
  // Turn off the rules of the main simulation, which forbid running a finished job again.
  world.rules.length = 0;

  const roundsRun: unknown[] = [];
  const producer2 = new Client(world, "second producer");
  const options = { messageId: work.id!, key: work.key, restart: "finished" } as const;
  const shouldKill = chance.hits(0.5);
  let worker = startWorker(world, work, roundsRun);
  for (const round of ROUNDS) {
    const data = { ...work.data, round };
    await Promise.all(
      [producer, producer2].map(({ jobs }) => jobs!.publish(work.urn, data, options)),
    );
    const killsWorker = shouldKill && round === 2;
    if (killsWorker) {
      await producer.clock.sleep(chance.between(0, 4 * HANDLER_MS));
      worker.kill();
      worker = startWorker(world, work, roundsRun);
    }
    const result = await producer2.jobs!.result(work.id!).catch(String);
    const runCount = roundsRun.filter((runRound) => runRound === round).length;
    if (result !== round || (runCount > 1 && !killsWorker)) {
      world.reportViolation(
        RULE,
        `start ${round} of ${work} gives ${result} after ${runCount} runs`,
      );
    }
    log.seen.add(`restarted ${killsWorker ? "after a kill" : work.kind}`);
  }
  await Promise.all([worker.stop(), producer2.stop()]);
}

function startWorker(world: World, { urn }: Work, roundsRun: unknown[]): Client {
  const worker = new Client(world, "worker of restarts");
  worker.jobs!.handle(urn, async ({ round }, ctx) => {
    if (round === 2 && ctx.attempt === 1) throw new Error("not yet");
    roundsRun.push(round);
    await worker.clock.sleep(HANDLER_MS);
    return round;
  }, { maxAttempts: 5 });
  void worker.bq.run();
  return worker;
}
