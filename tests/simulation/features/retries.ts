/**
 * Checks rule 10 of the feature simulation: `planRetryJobs` completes every failed job that has a
 * dead letter, and runs nothing else. A job may run twice only if an _operator_, a client that
 * applies the plan, is killed.
 *
 * The check runs after the main simulation, so that its random draws do not affect that run.
 *
 * @module
 */

import { planRetryJobs } from "@bq/core/operations";
import type { Peeked, Transport } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { Client } from "./client.ts";
import { transportOf } from "./transport.ts";
import { urnOf, type Work } from "./work.ts";
import { QUEUE, type World } from "./world.ts";

const RULE = "10 a retry runs each failed job once";

/** After this wait, every outage and lease of the main simulation is over. */
export const FAULTS_OVER_MS = 120_000;
const POLL_INTERVAL_MS = 1_000;

/**
 * Lets two operators retry concurrently, with a worker whose handlers succeed. For half of the
 * seeds both are killed unless they finish first, and a third operator completes the retry.
 */
export async function retryFailedJobs(world: World): Promise<void> {
  const { broker, chance, log, producer, stores } = world;
  const deadLettered = new Set([...broker.deadLetters].map(({ work }) => work));
  if (![...deadLettered].some(({ isJob }) => isJob)) return;
  world.rules.length = 0; // Turns off the rules of the main simulation.
  await producer.clock.sleep(FAULTS_OVER_MS);
  const fetchState = async (work: Work | undefined): Promise<string | undefined> =>
    work && (await producer.jobs!.status(work.id!))?.state;
  const retriableJobs = new Set<Work>();
  for (const work of deadLettered) {
    if (await fetchState(work) === "failed" && await fetchState(work.parent) !== "cancelled") {
      retriableJobs.add(work);
    }
  }
  const expectedLetterCount = broker.deadLetters.size - retriableJobs.size;

  const runs: Work[] = [];
  const worker = startWorker(world, runs);
  const killAfterMs = chance.hits(0.5) ? chance.between(0, 40) : undefined;
  const didFinish = await Promise.all(
    [1, 2].map((n) => runOperator(world, `operator${n}`, killAfterMs)),
  );
  const wasKilled = didFinish.includes(false);
  if (wasKilled) await runOperator(world, "operator3");
  // Wait until no message is left. `pendingActions` counts delayed messages, plus this running check.
  do await producer.clock.sleep(POLL_INTERVAL_MS); while (
    await stores.hasTimers() || broker.items.size > 0 || world.pendingActions > 1
  );
  await worker.stop();

  for (const work of new Set([...retriableJobs, ...runs])) {
    log.seen.add(`retried ${wasKilled ? "after a kill" : work.kind}`);
    const state = await fetchState(work);
    const count = runs.filter((job) => job === work).length;
    if (!retriableJobs.has(work)) world.reportViolation(RULE, `${work} was to be left alone`);
    if (state !== "done" || count === 0 || count > (wasKilled ? 2 : 1)) {
      world.reportViolation(RULE, `${work} is ${state} after ${count} runs`);
    }
    if (work.parts.some((part) => runs.indexOf(part) > runs.indexOf(work))) {
      world.reportViolation(RULE, `${work} ran before one of its parts`);
    }
  }
  // A dead letter that the broker itself created has no timestamp. After a kill, the next retry
  // cannot distinguish it from a new failure of the job, and so keeps it.
  const undatedLetters = [...broker.deadLetters].filter(({ work, body }) =>
    retriableJobs.has(work) && JSON.parse(text(body)).dead_letter === undefined
  );
  const allowedExtra = wasKilled ? new Set(undatedLetters.map(({ work }) => work)).size : 0;
  const { size } = broker.deadLetters;
  if (size < expectedLetterCount || size > expectedLetterCount + allowedExtra) {
    world.reportViolation(RULE, `${size} dead letters are left, not ${expectedLetterCount}`);
  }
}

function startWorker(world: World, runs: Work[]): Client {
  const worker = new Client(world, "mended worker");
  for (const kind of ["job", "parent", "unknown"] as const) {
    // A part that was cancelled or deleted cannot be retried, but its parent must still run.
    worker.jobs!.handle(urnOf(kind), (_, ctx) => void runs.push(world.byId.get(ctx.messageId)!), {
      allowFailedParts: true,
    });
  }
  void worker.bq.run();
  return worker;
}

/** Runs an operator that retries all failed jobs. Returns false if it was killed first. */
async function runOperator(world: World, name: string, killAfterMs?: number): Promise<boolean> {
  const operator = new Client(world, name, withDeadLetters);
  const retry = async (): Promise<boolean> => {
    // The first operator retries a single job as a trial, before it retries all the others.
    const trials = name === "operator1" ? [{ where: "urn:*", max: 1 }] : [];
    for (const selection of [...trials, {}]) {
      const plan = await planRetryJobs(operator.bq, { queue: QUEUE, ...selection });
      world.log.step(name, `plans ${plan.count}, and skips ${JSON.stringify(plan.skipped)}`);
      await plan.apply();
    }
    return true;
  };
  const killTimers = killAfterMs === undefined
    ? []
    : [world.producer.clock.sleep(killAfterMs).then(() => false)];
  const hasFinished = await Promise.race([retry(), ...killTimers]);
  if (hasFinished) await operator.stop();
  else operator.kill();
  return hasFinished;
}

/** Creates a transport that can also browse the dead-letter queue and remove from it in place. */
function withDeadLetters(world: World, client: Client): Transport {
  const inner = transportOf(world, client);
  const { deadLetters } = world.broker;
  const removals = new Map<Peeked, () => boolean>();
  const networkDelay = (): Promise<void> => client.clock.sleep(client.latencyMs);
  return {
    ...inner,
    capabilities: { ...inner.capabilities, peek: true, peekReceives: false, size: true },
    publish: (queue, messages) =>
      networkDelay().then(() => inner.publish(queue, messages)).finally(networkDelay),
    size: (queue) =>
      queue === QUEUE
        ? inner.size!(queue)
        : Promise.resolve({ ready: deadLetters.size, delayed: 0, inFlight: 0 }),
    async *peek(queue) {
      await networkDelay();
      for (const letter of queue === QUEUE ? [] : [...deadLetters]) {
        const peeked: Peeked = { body: letter.body, key: letter.key, headers: {}, state: "ready" };
        removals.set(peeked, () => deadLetters.delete(letter));
        yield peeked;
      }
    },
    remove: (_queue, letters) =>
      networkDelay().then(() => letters.map((letter) => removals.get(letter)!())),
  };
}
