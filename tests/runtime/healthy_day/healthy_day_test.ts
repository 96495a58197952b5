/**
 * Checks what the safeguards cost when nothing is wrong. Both tests run with each broker's traits,
 * and every new feature must be added to both.
 *
 * - The first takes the service of `service.ts` through a rolling deploy, with jobs of 5 ms to 20
 *   minutes, duplicates, a debounce, scheduled messages, and a job's retry and restart. It fails on
 *   an event above `info`, an unready worker, a late message, or a value that reaches the wrong
 *   tenant.
 * - The second asserts the exact broker and store calls of each operation.
 *
 * Both also run with `fair`, which must not move any message to its backlog.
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
import { JOB, MINUTE, SECOND, Service, WORK } from "./service.ts";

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
const RELEASED = { ...HANDLED, "companion.change": 1, "companion.remove": 1 };

/** The calls of each operation, beside those of an idle worker. A change that raises one costs every user. */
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
  debounce: { ...RELEASED, "companion.find": 2, "companion.put": 2 },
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
  // With the calls of the plan, which also reads the status of the queue.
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

/** A fair worker counts the queue when a message has come shortly before its look for a backlog. */
const CALLS_WITH_FAIR = {
  ...CALLS,
  debounce: { ...CALLS.debounce, "broker.size": 1 },
  tick: { ...CALLS.tick, "broker.size": 1 },
};

/** What the option `fair` adds to a minute without a backlog. */
const FAIR_CALLS = { idle: { "companion.claim": 59 }, busy: { "broker.size": 120 } };

interface SetUp {
  readonly traits: Traits;
  readonly isFair: boolean;
}

const SET_UPS = Object.entries(BROKERS).flatMap(([name, traits]): [string, SetUp][] => [
  [name, { traits, isFair: false }],
  ...name === "Kafka" ? [] : [[`${name}, fair`, { traits, isFair: true }] as [string, SetUp]],
]);

async function withService({ traits, isFair }: SetUp, work: (service: Service) => Promise<void>) {
  const service = new Service(traits, isFair);
  try {
    await work(service);
  } finally {
    await service.close();
  }
}

for (const [name, broker] of SET_UPS) {
  test(`${name}: a healthy day has no warning, no unready worker and no idle slot`, () =>
    withService(broker, async (service) => {
      const { clock, tenant, runs } = service;
      const web = service.client();
      const dueAtMs = new Map<string, number>();
      const publish = (
        name: string,
        workMs: number,
        options: Parameters<BabelQueue["publish"]>[2] = {},
      ) =>
        Promise.all(TENANTS.map((one) =>
          tenant.run(one, () => {
            const own = `${one}-${name}`;
            if (options.cancelable || !dueAtMs.has(own)) {
              dueAtMs.set(own, clock.elapsed() + (options.delayMs ?? 0));
            }
            return web.publish(WORK, service.data(own, workMs), { ...options, messageId: own });
          })
        ));
      const jobs = service.jobs.get(web)!;
      const results: Promise<unknown>[] = [];
      /** Publishes a job of ten minutes that waits for two quick parts, and waits for its result. */
      const follow = () =>
        Promise.all(TENANTS.map((one) =>
          tenant.run(one, async () => {
            const data = (name: string, workMs: number) => {
              dueAtMs.set(`${one}-${name}`, clock.elapsed());
              return service.data(`${one}-${name}`, workMs);
            };
            const after = ["a", "b"].map((name) => ({
              message: JOB,
              data: data(`${name}-job`, 5),
            }));
            results.push(jobs.result(await jobs.publish(JOB, data("job", 10 * MINUTE), { after })));
          })
        ));
      const retry = async () => {
        for (const id of TENANTS.map((one) => `${one}-retried`)) {
          dueAtMs.set(id, clock.elapsed());
          await service.retry(web, id);
          results.push(jobs.result(id));
        }
      };
      /** Publishes one id twice, of which the first runs. */
      const restart = (round: number) =>
        Promise.all(TENANTS.map((one) =>
          tenant.run(one, async () => {
            const name = `${one}-${round}-unique-job`;
            const options = { messageId: `${one}-unique`, restart: "finished" } as const;
            dueAtMs.set(name, clock.elapsed());
            for (let n = 0; n < 2; n++) await jobs.publish(JOB, service.data(name, 5), options);
            results.push(jobs.result(options.messageId));
          })
        ));
      const workers: BabelQueue[] = [];
      const deploy = async () => {
        const bq = service.client();
        for (const one of TENANTS) {
          await tenant.run(
            one,
            () =>
              bq.schedule(
                one,
                { everyMs: TICK_MS },
                WORK,
                service.data(`tick ${one}`, 3 * MINUTE),
                {
                  overlap: "skip",
                },
              ),
          );
        }
        void bq.run();
        await clock.advance(0);
        if (workers.push(bq) > 2) void workers.shift()!.close();
      };
      const happenings: Record<number, () => Promise<unknown>> = {
        0: () => publish("export", 20 * MINUTE),
        1: () => publish("export", 20 * MINUTE),
        2: () => publish("report", 90 * SECOND),
        3: () => publish("report", 90 * SECOND),
        10: () => publish("index", 5, { delayMs: 30 * SECOND, cancelable: true }),
        11: () => publish("index", 5, { delayMs: 30 * SECOND, cancelable: true }),
        20: follow,
        24: () => restart(1),
        25: deploy,
        26: deploy,
        27: retry,
        28: () => restart(2),
      };
      await deploy();
      await deploy();
      for (const one of TENANTS) {
        await tenant.run(one, () => service.failedJob(web, `${one}-retried`));
      }
      const unready = new Set<string>();
      for (let step = 0; step < 66; step++) {
        await happenings[step]?.();
        await publish(`mail-${step}`, step % 5 === 0 ? 2 * SECOND : 5);
        await clock.advance(20 * SECOND);
        for (const bq of workers) bq.health().reasons.forEach((reason) => unready.add(reason));
      }

      const [ticks, messages] = [true, false].map((isTick) =>
        runs.filter(({ name }) => name.startsWith("tick") === isTick)
      );
      const { ready, inFlight } = await web.size();
      assert.deepEqual({
        aboveInfo: service.aboveInfo,
        unready: [...unready],
        crossed: service.crossed,
        moved: service.moved,
        ran: messages!.map(({ name }) => name).sort(),
        late: messages!.filter(({ name, atMs }) =>
          atMs - dueAtMs.get(name)! > (/(index|job)$/.test(name) ? SECOND : 0)
        ),
        laterAttempts: runs.filter(({ attempt }) => attempt > 1),
        ticks: ticks!.map(({ atMs }) => Math.floor(atMs / MINUTE)),
        results: await Promise.all(results),
        left: { ready, inFlight },
      }, {
        aboveInfo: [],
        unready: [],
        crossed: [],
        moved: 0,
        ran: [...dueAtMs.keys()].sort(),
        late: [],
        laterAttempts: [],
        ticks: [2, 6, 10, 14, 18, 22].flatMap((minute) => [minute, minute]),
        results: [...TENANTS, ...TENANTS, ...TENANTS, ...TENANTS],
        left: { ready: 0, inFlight: 2 },
      });
    }));

  test(`${name}: each operation of a healthy day makes a fixed number of calls`, () =>
    withService(broker, (service) =>
      service.tenant.run("north", async () => {
        const { clock } = service;
        const bq = service.client();
        const jobs = service.jobs.get(bq)!;
        void bq.run();
        await service.failedJob(bq, "retried");
        await clock.advance(MINUTE + 10 * SECOND);
        /** Returns the calls of an operation, without those that an idle worker makes in the same time. */
        const callsOf = async (operation: () => Promise<unknown>) => {
          const measure = async (work?: () => Promise<unknown>) => {
            service.calls = {};
            await work?.();
            await clock.advance(MINUTE);
            return service.calls;
          };
          return beyond(await measure(), await measure(operation));
        };
        const publish = (workMs: number, options = {}) =>
          bq.publish(WORK, service.data("work", workMs), options);
        const debounce = { messageId: "index", delayMs: 5 * SECOND, cancelable: true };
        const found = {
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
        assert.deepEqual(found, broker.isFair ? CALLS_WITH_FAIR : CALLS);
      })));
}

for (const [name, { traits }] of SET_UPS.filter(([, { isFair }]) => isFair)) {
  test(`${name}: a minute without a backlog makes a fixed number of further calls`, async () => {
    /** Returns the calls of a minute in which so many long messages run. */
    const callsOf = async (isFair: boolean, running: number) => {
      let calls: Record<string, number> = {};
      await withService({ traits, isFair }, (service) =>
        service.tenant.run("north", async () => {
          const bq = service.client();
          void bq.run();
          for (let n = 0; n < running; n++) {
            await bq.publish(WORK, service.data("long", 3 * MINUTE));
          }
          await service.clock.advance(MINUTE + 10 * SECOND);
          service.calls = {};
          await service.clock.advance(MINUTE);
          calls = { ...service.calls, moved: service.moved, aboveInfo: service.aboveInfo.length };
        }));
      return calls;
    };
    const furtherCalls = async (running: number) =>
      beyond(await callsOf(false, running), await callsOf(true, running));
    assert.deepEqual({ idle: await furtherCalls(0), busy: await furtherCalls(10) }, FAIR_CALLS);
  });
}

/** Returns the counts that differ from the usual ones, as differences. */
function beyond(usual: Record<string, number>, found: Record<string, number>): object {
  const more = Object.entries(found).map(([call, count]) => [call, count - (usual[call] ?? 0)]);
  return Object.fromEntries(more.filter(([, count]) => count !== 0));
}
