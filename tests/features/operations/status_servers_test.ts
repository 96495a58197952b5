/**
 * Tests the status of limited queues (`features/operations/status/`) with three workers on real
 * servers. Each test reads the status many times, because a single look misses a status that
 * flickers. Exact figures are in the `status_*_unit_test.ts` files, which use the fake clock.
 *
 * @module
 * @level long
 */

import { BabelQueue, type RunOptions } from "@bq/core";
import { type QueueWithStatus, statuses } from "@bq/core/operations";
import { rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { companionAt } from "../../promises/companion_at.ts";

const URN = "urn:babel:reports:build";
const LONG_WAIT = { timeoutMs: 60_000 };
const PERIOD_MS = 2_000;
const RUN_MS = 200;
/** A look at RabbitMQ can take a second. */
const MIN_LOOKS = 10;

const SET_UPS = [
  {
    name: "Redis",
    ignore: await brokers.absentRedis(),
    transport: redis,
    startBroker: () => brokers.startRedis(),
    startStore: () => brokers.startRedis(),
  },
  {
    name: "RabbitMQ with PostgreSQL",
    ignore: await brokers.absentRabbitmq() || await brokers.absentSql("postgres"),
    transport: rabbitmq,
    startBroker: () => brokers.startRabbitmq(),
    startStore: () => brokers.startSql("postgres"),
  },
];

interface Scenario {
  /** The options of the workers, given the names of the two queues. */
  options(paid: string, free: string): RunOptions;
  /** Asserts what must hold for the queue `free` at every look. */
  check(row: QueueWithStatus): void;
}

const SCENARIOS: Readonly<Record<string, Scenario>> = {
  "its share of a quota": {
    options: (paid, free) => ({
      priority: { [paid]: 9, [free]: 1 },
      concurrency: 5,
      rateLimit: [
        { name: `${free}-requests`, max: 5_000, perMs: PERIOD_MS, shared: true },
        { name: `${free}-tokens`, max: 5_000, perMs: PERIOD_MS, shared: true, cost: () => 1_000 },
      ],
    }),
    check({ status: { reason } }): void {
      assert.match(reason, /-tokens' of 5,000 cost units .* gets 1 of 10 starts/);
      assert.doesNotMatch(reason, /-requests'/);
    },
  },
  "its share of a cap": {
    options: (paid, free) => ({
      priority: { [paid]: 9, [free]: 1 },
      concurrency: { max: 5, shared: { max: 2 } },
    }),
    check({ status: { reason } }): void {
      assert.match(reason, /The cap of 2 handlers .* gets 1 of 10 starts/);
    },
  },
  "the cap of a key": {
    options: (_, free) => ({
      queue: free,
      concurrency: { max: 4, key: () => "acme", fair: true, shared: { perKey: 2 } },
    }),
    check({ status: { reason }, keys }): void {
      assert.match(reason, /One key is at its cap of 2 handlers/);
      const { key, isAtCap, isLowerBound } = keys![0]!;
      assert.deepEqual({ key, isAtCap, isLowerBound }, {
        key: "acme",
        isAtCap: true,
        isLowerBound: true,
      });
    },
  },
};

function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

async function runScenario(createClient: () => BabelQueue, scenario: Scenario): Promise<void> {
  const [paid, free] = [`paid-${crypto.randomUUID()}`, `free-${crypto.randomUUID()}`];
  const tool = createClient();
  const workers = [createClient(), createClient(), createClient()];
  try {
    // At ten messages a second at most, the backlog outlasts the test.
    for (const queue of [paid, free]) {
      await tool.publishMany(
        Array.from({ length: 1_500 }, () => ({ message: URN, data: {}, queue })),
      );
    }
    let handled = 0;
    for (const bq of workers) {
      void bq.handle(URN, () => sleep(RUN_MS).then(() => void handled++)).run(
        scenario.options(paid, free),
      );
    }
    const look = async (): Promise<void> => {
      const row = (await statuses(tool, { queues: [free] }))[0]!;
      assert.equal(row.status.label, "limited", row.status.reason);
      scenario.check(row);
    };
    await eventually(look, LONG_WAIT);

    // Look for at least four periods, and until the workers have handled four quotas of five.
    const untilMs = Date.now() + 4 * PERIOD_MS;
    const target = handled + 20;
    for (let looks = 0; looks < MIN_LOOKS || Date.now() < untilMs || handled < target; looks++) {
      await sleep(150);
      await look();
    }
  } finally {
    await Promise.all([tool, ...workers].map((bq) => bq.close()));
  }
}

for (const { name, ignore, transport, startBroker, startStore } of SET_UPS) {
  test(`${name}: a queue is limited at every look while it waits for a limit`, async () => {
    const [broker, store] = await Promise.all([startBroker(), startStore()]);
    const companions: ReturnType<typeof companionAt>[] = [];
    const createClient = (): BabelQueue => {
      companions.push(companionAt(store.url));
      const { companion } = companions.at(-1)!;
      return new BabelQueue(transport(broker.url), { companion, onEvent() {} });
    };
    try {
      for (const [limit, scenario] of Object.entries(SCENARIOS)) {
        await runScenario(createClient, scenario).catch((cause) => {
          throw new Error(`The status is wrong for a queue that waits for ${limit}`, { cause });
        });
      }
    } finally {
      await Promise.all(companions.map(({ close }) => close?.()));
      await Promise.all([broker.stop(), store.stop()]);
    }
  }, { ignore, sanitize: false, timeoutMs: 400_000 });
}
