/**
 * Rule 10: a retry completes every failed job that has a dead letter, and runs nothing else. Only the kill of an
 * operator repeats a job. It comes after the end of a history, so it changes nothing that a seed draws before.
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

/** Every outage and lease of the history is over after so many milliseconds. */
export const CALM_MS = 120_000;
const LOOK_MS = 1_000;

/** Two operators retry at once, beside a worker whose handlers succeed. In half of the histories both are killed. */
export async function retryFailedJobs(world: World): Promise<void> {
  const { broker, chance, log, producer, stores } = world;
  const lettered = new Set([...broker.deadLetters].map(({ work }) => work));
  if (![...lettered].some(({ isJob }) => isJob)) return;
  world.rules.length = 0;
  await producer.clock.sleep(CALM_MS);
  const stateOf = async (work: Work | undefined): Promise<string | undefined> =>
    work && (await producer.jobs!.status(work.id!))?.state;
  const failed = new Set<Work>();
  for (const work of lettered) {
    if (await stateOf(work) === "failed" && await stateOf(work.parent) !== "cancelled") {
      failed.add(work);
    }
  }
  const lettersLeft = broker.deadLetters.size - failed.size;

  const runs: Work[] = [];
  const worker = startWorker(world, runs);
  const killAfterMs = chance.hits(0.5) ? chance.between(0, 40) : undefined;
  const ended = await Promise.all([1, 2].map((n) => operate(world, `operator${n}`, killAfterMs)));
  const wasKilled = ended.includes(false);
  if (wasKilled) await operate(world, "operator3");
  // A delayed copy is a planned action, as this function is.
  do await producer.clock.sleep(LOOK_MS); while (
    await stores.hasTimers() || broker.items.size > 0 || world.planned > 1
  );
  await worker.stop();

  for (const work of new Set([...failed, ...runs])) {
    log.seen.add(`retried ${wasKilled ? "after a kill" : work.kind}`);
    const [state, count] = [await stateOf(work), runs.filter((one) => one === work).length];
    if (!failed.has(work)) world.broken(RULE, `${work} was to be left alone`);
    if (state !== "done" || count === 0 || count > (wasKilled ? 2 : 1)) {
      world.broken(RULE, `${work} is ${state} after ${count} runs`);
    }
    if (work.parts.some((part) => runs.indexOf(part) > runs.indexOf(work))) {
      world.broken(RULE, `${work} ran before one of its parts`);
    }
  }
  // A dead letter that the broker has made has no time. After a kill, the next retry cannot tell it
  // from a new failure of its job, and so keeps it.
  const undated = [...broker.deadLetters].filter(({ work, body }) =>
    failed.has(work) && JSON.parse(text(body)).dead_letter === undefined
  );
  const mayStay = wasKilled ? new Set(undated.map(({ work }) => work)).size : 0;
  const { size } = broker.deadLetters;
  if (size < lettersLeft || size > lettersLeft + mayStay) {
    world.broken(RULE, `${size} dead letters are left, not ${lettersLeft}`);
  }
}

function startWorker(world: World, runs: Work[]): Client {
  const worker = new Client(world, "mended worker");
  for (const kind of ["job", "parent", "unknown"] as const) {
    worker.jobs!.handle(urnOf(kind), (_, ctx) => void runs.push(world.byId.get(ctx.messageId)!));
  }
  void worker.bq.run();
  return worker;
}

/** Returns false when the operator was killed before the end. */
async function operate(world: World, name: string, killAfterMs?: number): Promise<boolean> {
  const operator = new Client(world, name, withDeadLetters);
  const retry = async (): Promise<boolean> => {
    // The first operator tries one job before the rest.
    const trials = name === "operator1" ? [{ where: "urn:*", max: 1 }] : [];
    for (const selection of [...trials, {}]) {
      const plan = await planRetryJobs(operator.bq, { queue: QUEUE, ...selection });
      world.log.step(name, `plans ${plan.count}, and skips ${JSON.stringify(plan.skipped)}`);
      await plan.apply();
    }
    return true;
  };
  const kills = killAfterMs === undefined
    ? []
    : [world.producer.clock.sleep(killAfterMs).then(() => false)];
  const hasEnded = await Promise.race([retry(), ...kills]);
  if (hasEnded) await operator.stop();
  else operator.kill();
  return hasEnded;
}

/** Adds a dead-letter queue that is read and changed in place. */
function withDeadLetters(world: World, client: Client): Transport {
  const inner = transportOf(world, client);
  const { deadLetters } = world.broker;
  const removals = new Map<Peeked, () => boolean>();
  const travel = (): Promise<void> => client.clock.sleep(client.latencyMs);
  return {
    ...inner,
    capabilities: { ...inner.capabilities, peek: true, peekReceives: false, size: true },
    publish: (queue, messages) =>
      travel().then(() => inner.publish(queue, messages)).finally(travel),
    size: (queue) =>
      queue === QUEUE
        ? inner.size!(queue)
        : Promise.resolve({ ready: deadLetters.size, delayed: 0, inFlight: 0 }),
    async *peek(queue) {
      await travel();
      for (const letter of queue === QUEUE ? [] : [...deadLetters]) {
        const peeked: Peeked = { body: letter.body, key: letter.key, headers: {}, state: "ready" };
        removals.set(peeked, () => deadLetters.delete(letter));
        yield peeked;
      }
    },
    remove: (_queue, letters) => travel().then(() => letters.map((one) => removals.get(one)!())),
  };
}
