/**
 * Tests what the safeguards of `runtime/` and the plugins cost when nothing is wrong. The two main
 * tests run with each broker's traits, and every new feature must be added to both.
 *
 * - The first takes the service of `service.ts` through a rolling deploy, with jobs of 5 ms to 20
 *   minutes, duplicates, a debounce, scheduled messages, and a job's retry and restart. It fails on
 *   an event above `info`, an unready worker, a late message, or a value that reaches the wrong
 *   tenant.
 * - The second asserts the exact broker and store calls of each operation.
 *
 * Both also run with `fair`, which must not move any message to its backlog. A third test counts
 * the calls that `fair` adds. They run once more with shared caps and a shared rate limit, once
 * behind an idle queue of higher `priority`, and once with a shared limit that has a `cost`.
 *
 * @module
 * @level unit
 */

import type { BabelQueue } from "@bq/core";
import assert from "node:assert/strict";
import { artemisPolicy } from "../../../transports/artemis/policy.ts";
import { test } from "../../fixtures/harness.ts";
import * as traits from "../traits/brokers.ts";
import type { Traits } from "../traits/simulated_broker.ts";
import { JOB, MINUTE, SECOND, Service, type Variant, WORK } from "./service.ts";

const BROKERS: Record<string, Traits> = {
  "Redis": traits.REDIS,
  "Redis zset": traits.REDIS_ZSET,
  "RabbitMQ": traits.RABBITMQ,
  "SQS": traits.SQS,
  "Service Bus": traits.SERVICE_BUS,
  "Pulsar": traits.PULSAR,
  "Kafka": traits.KAFKA_BY_KEY,
  "Artemis": { policy: artemisPolicy() },
};
const TENANTS = ["north", "south"];
/** A running instance stores the next tick, so every instance declares the schedules. */
const TICK_MS = 2 * MINUTE;

const DELIVERED = { "broker.publish": 1, "broker.receive": 1, "broker.settle": 1 };
const HANDLED = { ...DELIVERED, "idempotency.claim": 1, "idempotency.remember": 1 };
/** The calls for a message that waits in the companion store before it is published and handled. */
const RELEASED = { ...HANDLED, "companion.change": 1, "companion.remove": 1 };

/** The calls that each operation adds to an idle worker's. Raising a count costs every user. */
const CALLS = {
  message: HANDLED,
  duplicate: { ...DELIVERED, "idempotency.claim": 1 },
  longJob: { ...HANDLED, "broker.extend": 2, "idempotency.extend": 2 },
  waitingDuplicate: {
    "broker.publish": 2,
    "broker.receive": 2,
    "broker.settle": 2,
    "idempotency.claim": 4,
    "idempotency.remember": 1,
  },
  debounce: { ...RELEASED, "companion.replace": 2 },
  // The tenant's middleware is around `idempotent`, so the result and `done` are two writes.
  job: { ...HANDLED, "companion.find": 1, "companion.swap": 3 },
  followedJob: { ...HANDLED, "companion.find": 20, "companion.swap": 4 },
  restartedJob: {
    ...HANDLED,
    "companion.claim": 1,
    "companion.find": 2,
    "companion.remove": 1,
    "companion.swap": 4,
  },
  erasedJob: { "companion.find": 2, "companion.swap": 1 },
  // Includes the calls of `planRetryJobs()`, which also reads the queue's status.
  retriedJob: {
    ...HANDLED,
    "broker.peek": 2,
    "broker.remove": 1,
    "broker.size": 4,
    "companion.claim": 1,
    "companion.count": 6,
    "companion.find": 4,
    "companion.list": 1,
    "companion.minutes": 1,
    "companion.pauses": 1,
    "companion.remove": 1,
    "companion.swap": 3,
    "companion.workers": 2,
  },
  tick: { ...RELEASED, "companion.find": 6, "companion.swap": 4 },
};

/** A fair worker reads the queue's size if a message arrived just before its backlog check. */
const CALLS_WITH_FAIR = {
  ...CALLS,
  debounce: { ...CALLS.debounce, "broker.size": 1 },
  tick: { ...CALLS.tick, "broker.size": 1 },
};

/**
 * What shared limits add if the worker holds no permit yet. It reads and writes its two caps once
 * each, and removes both in one call, with a read before and after.
 */
const ONE_START = { "caps.find": 4, "caps.swap": 2, "caps.remove": 1, "rates.book": 1 };

/** A worker that holds permits reads their records every 960 ms, and renews at every fourth one. */
const CALLS_WITH_SHARED = {
  message: { ...CALLS.message, ...ONE_START },
  duplicate: { ...CALLS.duplicate, ...ONE_START },
  longJob: { ...CALLS.longJob, ...ONE_START, "caps.find": 50, "caps.swap": 13 },
  // The duplicate gives up its permits while it waits, and needs them again for each claim.
  waitingDuplicate: {
    ...CALLS.waitingDuplicate,
    "caps.find": 21,
    "caps.swap": 11,
    "caps.remove": 2,
    "rates.book": 2,
  },
  debounce: { ...CALLS.debounce, ...ONE_START },
  job: { ...CALLS.job, ...ONE_START },
  followedJob: { ...CALLS.followedJob, ...ONE_START, "caps.find": 14, "caps.swap": 4 },
  restartedJob: { ...CALLS.restartedJob, ...ONE_START },
  erasedJob: CALLS.erasedJob,
  retriedJob: { ...CALLS.retriedJob, ...ONE_START },
  tick: { ...CALLS.tick, ...ONE_START },
};

/** Under an ample quota, one booking counts a start's cost and checks its turn, even for a job. */
const COSTED_START = { "rates.book": 1 };

const CALLS_WITH_COSTS = {
  message: { ...CALLS.message, ...COSTED_START },
  duplicate: { ...CALLS.duplicate, ...COSTED_START },
  longJob: { ...CALLS.longJob, ...COSTED_START },
  waitingDuplicate: { ...CALLS.waitingDuplicate, "rates.book": 2 },
  debounce: { ...CALLS.debounce, ...COSTED_START },
  job: { ...CALLS.job, ...COSTED_START },
  followedJob: { ...CALLS.followedJob, ...COSTED_START },
  restartedJob: { ...CALLS.restartedJob, ...COSTED_START },
  erasedJob: CALLS.erasedJob,
  retriedJob: { ...CALLS.retriedJob, ...COSTED_START },
  tick: { ...CALLS.tick, ...COSTED_START },
};

const CALLS_BY_VARIANT = {
  costs: CALLS_WITH_COSTS,
  plain: CALLS,
  fair: CALLS_WITH_FAIR,
  shared: CALLS_WITH_SHARED,
  priority: CALLS,
};

/** What the option `fair` adds to a minute without a backlog. */
const FAIR_CALLS = { idle: { "companion.claim": 59 }, busy: { "broker.size": 120 } };

interface Setup {
  readonly name: string;
  readonly traits: Traits;
  readonly variant: Variant;
}

const SETUPS = Object.entries(BROKERS).flatMap(([name, traits]): Setup[] => {
  const plain = { name, traits, variant: "plain" } as const;
  const fair = { name: `${name}, fair`, traits, variant: "fair" } as const;
  const shared = { name: `${name}, shared limits`, traits, variant: "shared" } as const;
  const priority = { name: `${name}, priority`, traits, variant: "priority" } as const;
  const costs = { name: `${name}, costs`, traits, variant: "costs" } as const;
  return [plain, ...name === "Kafka" ? [] : [fair], shared, priority, costs];
});

async function withService(
  { traits, variant }: Omit<Setup, "name">,
  work: (service: Service) => Promise<void>,
) {
  const service = new Service(traits, variant);
  try {
    await work(service);
  } finally {
    await service.close();
  }
}

for (const { name, ...setup } of SETUPS) {
  test(`${name}: a rolling deploy under load causes no warning, unready worker, late message or tenant leak`, () =>
    withService(setup, async (service) => {
      const { clock, tenant, runs } = service;
      const web = service.client();
      /** When each message should start, by its name. */
      const dueAtMs = new Map<string, number>();
      /** Publishes one message for each tenant. The same name gives the same `messageId`. */
      const publish = (
        name: string,
        workMs: number,
        options: Parameters<BabelQueue["publish"]>[2] = {},
      ) =>
        Promise.all(TENANTS.map((tenantName) =>
          tenant.run(tenantName, () => {
            const id = `${tenantName}-${name}`;
            // A cancelable message replaces the earlier message. Any other repeat is a duplicate.
            if (options.cancelable || !dueAtMs.has(id)) {
              dueAtMs.set(id, clock.elapsed() + (options.delayMs ?? 0));
            }
            return web.publish(WORK, service.data(id, workMs), { ...options, messageId: id });
          })
        ));
      const jobs = service.jobs.get(web)!;
      const results: Promise<unknown>[] = [];
      /** Publishes a 10-minute job that runs after two quick parts, and collects its result. */
      const publishJobWithParts = () =>
        Promise.all(TENANTS.map((tenantName) =>
          tenant.run(tenantName, async () => {
            const data = (name: string, workMs: number) => {
              dueAtMs.set(`${tenantName}-${name}`, clock.elapsed());
              return service.data(`${tenantName}-${name}`, workMs);
            };
            const after = ["a", "b"].map((name) => ({
              message: JOB,
              data: data(`${name}-job`, 5),
            }));
            const id = await jobs.publish(JOB, data("job", 10 * MINUTE), { after });
            results.push(jobs.result(id));
          })
        ));
      const retryFailedJobs = async () => {
        for (const id of TENANTS.map((tenantName) => `${tenantName}-retried`)) {
          dueAtMs.set(id, clock.elapsed());
          await service.retry(web, id);
          results.push(jobs.result(id));
        }
      };
      /** Publishes a job twice with the same id. Only the first publish should cause a run. */
      const publishRestartableJob = (round: number) =>
        Promise.all(TENANTS.map((tenantName) =>
          tenant.run(tenantName, async () => {
            const name = `${tenantName}-${round}-unique-job`;
            const options = { messageId: `${tenantName}-unique`, restart: "finished" } as const;
            dueAtMs.set(name, clock.elapsed());
            for (let n = 0; n < 2; n++) await jobs.publish(JOB, service.data(name, 5), options);
            results.push(jobs.result(options.messageId));
          })
        ));
      const workers: BabelQueue[] = [];
      /** Starts a new instance, and closes the oldest if that makes more than two. */
      const deploy = async () => {
        const bq = service.client();
        for (const tenantName of TENANTS) {
          await tenant.run(
            tenantName,
            () =>
              bq.schedule(
                tenantName,
                { everyMs: TICK_MS },
                WORK,
                service.data(`tick ${tenantName}`, 3 * MINUTE),
                {
                  overlap: "skip",
                },
              ),
          );
        }
        await service.run(bq);
        await clock.advance(0);
        workers.push(bq);
        if (workers.length > 2) void workers.shift()!.close();
      };
      const actionsByStep: Record<number, () => Promise<unknown>> = {
        0: () => publish("export", 20 * MINUTE),
        1: () => publish("export", 20 * MINUTE),
        2: () => publish("report", 90 * SECOND),
        3: () => publish("report", 90 * SECOND),
        10: () => publish("index", 5, { delayMs: 30 * SECOND, cancelable: true }),
        11: () => publish("index", 5, { delayMs: 30 * SECOND, cancelable: true }),
        20: publishJobWithParts,
        24: () => publishRestartableJob(1),
        25: deploy,
        26: deploy,
        27: retryFailedJobs,
        28: () => publishRestartableJob(2),
      };

      // The service starts with two instances, and one failed job for each tenant.
      await deploy();
      await deploy();
      for (const tenantName of TENANTS) {
        await tenant.run(tenantName, () => service.publishFailingJob(web, `${tenantName}-retried`));
      }

      // It then runs for 22 minutes, in steps of 20 s.
      const unready = new Set<string>();
      for (let step = 0; step < 66; step++) {
        await actionsByStep[step]?.();
        await publish(`mail-${step}`, step % 5 === 0 ? 2 * SECOND : 5);
        await clock.advance(20 * SECOND);
        for (const bq of workers) bq.health().reasons.forEach((reason) => unready.add(reason));
      }

      const ticks = runs.filter(({ name }) => name.startsWith("tick"));
      const messages = runs.filter(({ name }) => !name.startsWith("tick"));
      const { ready, inFlight } = await web.size();
      assert.deepEqual(service.eventsAboveInfo, []);
      assert.deepEqual([...unready], []);
      assert.deepEqual(service.tenantLeaks, []);
      assert.equal(service.movedToBacklog, 0);

      // Every message runs once and on time. Debounced messages and jobs have a margin of 1 s.
      assert.deepEqual(messages.map(({ name }) => name).sort(), [...dueAtMs.keys()].sort());
      const lateMessages = messages.filter(({ name, atMs }) =>
        atMs - dueAtMs.get(name)! > (/(index|job)$/.test(name) ? SECOND : 0)
      );
      assert.deepEqual(lateMessages, []);
      assert.deepEqual(runs.filter(({ attempt }) => attempt > 1), []);

      // Each tenant's tick is due every 2 minutes but takes 3, so every other tick is skipped.
      assert.deepEqual(
        ticks.map(({ atMs }) => Math.floor(atMs / MINUTE)),
        [2, 6, 10, 14, 18, 22].flatMap((minute) => [minute, minute]),
      );
      // A job returns its tenant. The results are those of steps 20, 24, 27 and 28.
      assert.deepEqual(await Promise.all(results), [
        ...TENANTS,
        ...TENANTS,
        ...TENANTS,
        ...TENANTS,
      ]);
      // Only the two ticks of minute 22 are still running.
      assert.deepEqual({ ready, inFlight }, { ready: 0, inFlight: 2 });
    }));

  test(`${name}: each operation makes exactly the expected broker and store calls`, () =>
    withService(setup, (service) =>
      service.tenant.run("north", async () => {
        const { clock } = service;
        const bq = service.client();
        const jobs = service.jobs.get(bq)!;
        await service.run(bq);
        await service.publishFailingJob(bq, "retried");
        await clock.advance(MINUTE + 10 * SECOND - clock.elapsed());
        /** Returns an operation's calls, minus an idle worker's calls in the same time. */
        const callsOf = async (operation: () => Promise<unknown>) => {
          const measure = async (work?: () => Promise<unknown>) => {
            service.calls = {};
            await work?.();
            await clock.advance(MINUTE);
            return service.calls;
          };
          const idleCalls = await measure();
          return callsBeyond(idleCalls, await measure(operation));
        };
        const publish = (workMs: number, options = {}) =>
          bq.publish(WORK, service.data("work", workMs), options);
        const debounce = { messageId: "index", delayMs: 5 * SECOND, cancelable: true };
        // Only the first message of a plain handler reads a record, to see whether it is a job.
        await callsOf(() => publish(5));
        const measured = {
          message: await callsOf(() => publish(5, { messageId: "once" })),
          duplicate: await callsOf(() => publish(5, { messageId: "once" })),
          longJob: await callsOf(() => publish(44 * SECOND)),
          waitingDuplicate: await callsOf(async () => {
            for (let n = 0; n < 2; n++) await publish(7 * SECOND, { messageId: "twice" });
          }),
          debounce: await callsOf(async () => {
            for (let n = 0; n < 2; n++) await publish(5, debounce);
          }),
          job: await callsOf(() => jobs.publish(JOB, service.data("job", 5))),
          followedJob: await callsOf(() => jobs.publish(JOB, service.data("job", 10 * SECOND))),
          retriedJob: await callsOf(() => service.retry(bq, "retried")),
          restartedJob: await callsOf(() =>
            jobs.publish(JOB, service.data("job", 5), { messageId: "retried", restart: "finished" })
          ),
          erasedJob: await callsOf(() => jobs.erase("retried")),
          tick: await callsOf(async () => {
            await bq.schedule("sync", { everyMs: MINUTE }, WORK, service.data("tick", 5), {
              overlap: "skip",
            });
          }),
        };
        assert.deepEqual(measured, CALLS_BY_VARIANT[setup.variant]);
      })));
}

for (const { name, traits } of SETUPS.filter(({ variant }) => variant === "fair")) {
  test(`${name}: the fair option adds exactly the expected calls to a minute without a backlog`, async () => {
    /** Returns the calls of a minute during which `running` long handlers are in progress. */
    const callsOf = async (variant: Variant, running: number) => {
      let calls: Record<string, number> = {};
      await withService({ traits, variant }, (service) =>
        service.tenant.run("north", async () => {
          const bq = service.client();
          await service.run(bq);
          for (let n = 0; n < running; n++) {
            await bq.publish(WORK, service.data("long", 3 * MINUTE));
          }
          await service.clock.advance(MINUTE + 10 * SECOND);
          service.calls = {};
          await service.clock.advance(MINUTE);
          calls = {
            ...service.calls,
            moved: service.movedToBacklog,
            aboveInfo: service.eventsAboveInfo.length,
          };
        }));
      return calls;
    };
    const callsAddedByFair = async (running: number) =>
      callsBeyond(await callsOf("plain", running), await callsOf("fair", running));
    assert.deepEqual(
      { idle: await callsAddedByFair(0), busy: await callsAddedByFair(10) },
      FAIR_CALLS,
    );
  });
}

/** Subtracts `baseline` from each count in `measured`, and omits the differences that are 0. */
function callsBeyond(baseline: Record<string, number>, measured: Record<string, number>): object {
  const differences = Object.entries(measured).map((
    [call, count],
  ) => [call, count - (baseline[call] ?? 0)]);
  return Object.fromEntries(differences.filter(([, count]) => count !== 0));
}
