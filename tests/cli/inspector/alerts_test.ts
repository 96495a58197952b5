/**
 * The shipped alerts, which promtool evaluates on real scrapes of the inspector and of a worker.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import {
  type BabelQueueOptions,
  DeferError,
  memory,
  MemoryStore,
  monitor,
  RateLimitError,
} from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { planPause } from "@bq/core/operations";
import type { MemoryTransport } from "@bq/core/types";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { absentPromtool } from "../../fixtures/brokers/promtool.ts";
import { shell } from "../../fixtures/brokers/shell.ts";
import { advanceUntilSettled, type ClientFixture, URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { folderWith } from "../command.ts";

const ignore = await absentPromtool();

const RULES = fileURLToPath(new URL("../../../examples/prometheus/alerts.yaml", import.meta.url));
const DEFERRED = "urn:babel:payments:capture";
const MINUTES = 50;

/** Runs a worker of `shop`, calls `work` and scrapes once a minute, and asserts the labels of every alert that has fired. */
function assertAlerts(
  options: BabelQueueOptions & { readonly transport?: MemoryTransport },
  work: (fixture: ClientFixture, minute: number) => Promise<unknown>,
  expected: readonly string[],
): Promise<void> {
  return withClient({ deadLetter: true, ...options }, async (fixture) => {
    const { bq, clock } = fixture;
    const targets = [inspector(bq, { authorize: () => true }), monitor(bq)];
    void bq.handle(URN, () => {}).run();
    const series = new Map<string, string[]>();
    for (let minute = 0; minute <= MINUTES; minute++) {
      await work(fixture, minute);
      await clock.advance(60_000);
      for (const target of targets) {
        const text = await (await target(new Request("http://localhost/metrics"))).text();
        for (const [, name, value] of text.matchAll(/^(bq_.*) (\S+)$/gm)) {
          if (!series.has(name!)) series.set(name!, Array(MINUTES + 1).fill("stale"));
          series.get(name!)![minute] = value!;
        }
      }
    }
    const fired = `max_over_time(ALERTS{alertstate="firing"}[${MINUTES}m])`;
    const tests = [{
      interval: "1m",
      input_series: [...series].map(([series, values]) => ({ series, values: values.join(" ") })),
      promql_expr_test: [{
        expr: `group without (alertstate) (${fired})`,
        eval_time: `${MINUTES}m`,
        exp_samples: expected.map((labels) => ({ labels, value: 1 })),
      }],
    }];
    const folder = folderWith({ "test.yaml": JSON.stringify({ rule_files: [RULES], tests }) });
    const { code, stderr } = await shell('promtool test rules "$1" >&2', join(folder, "test.yaml"));
    assert.equal(code, 0, stderr);
  });
}

for (const hasCompanion of [true, false]) {
  const options = (): BabelQueueOptions => hasCompanion ? { companion: memoryCompanion() } : {};
  const how = hasCompanion ? "with a companion" : "without a companion";

  test(
    `${how}, a queue that nobody reads raises an alert`,
    () =>
      assertAlerts(options(), ({ bq }) => bq.publish(URN, {}, { queue: "shpo" }), [
        '{alertname="QueueHasProblem",queue="shpo"}',
      ]),
    { ignore },
  );

  test(
    `${how}, work, old dead letters and a queue that another SDK drains raise none`,
    () => {
      const store = new MemoryStore();
      const transport = memory({ store });
      return withClient({ queue: "legacy", transport: memory({ store }) }, ({ bq: other }) => {
        other.handle(URN, () => {});
        return assertAlerts({ ...options(), transport }, async ({ bq }, minute) => {
          if (minute === 0) await bq.publish(URN, {}, { queue: "shop.dlq" });
          if (minute % 12 === 0) await other.consume({ waitMs: 0 });
          for (const queue of ["shop", "legacy"]) await bq.publish(URN, {}, { queue });
        }, []);
      });
    },
    { ignore },
  );

  test(
    `${how}, a manual pause raises none`,
    () =>
      assertAlerts(options(), async ({ bq }, minute) => {
        if (minute === 1) bq.pause();
        await bq.publish(URN, {});
      }, []),
    { ignore },
  );
}

test(
  "an operator's pause raises none, also of a queue whose workers are stopped",
  () =>
    assertAlerts({ companion: memoryCompanion() }, async ({ bq, clock }, minute) => {
      for (const queue of ["shop", "mail"]) {
        if (minute === 0) await advanceUntilSettled((await planPause(bq, queue)).apply(), clock);
        await bq.publish(URN, {}, { queue });
      }
    }, []),
  { ignore },
);

/** Publishes so many messages in the minute 16. */
function burst(
  count: number,
  handle: (clock: ClientFixture["clock"]) => void | Promise<void>,
): Parameters<typeof assertAlerts>[1] {
  return async ({ bq, clock }, minute) => {
    if (minute === 0) bq.handle(DEFERRED, () => handle(clock));
    if (minute === 16) await bq.publishMany(Array(count).fill({ message: DEFERRED, data: {} }));
  };
}

test("a burst raises none if it is drained within a quarter of an hour", async () => {
  const options = (): BabelQueueOptions => ({ companion: memoryCompanion(), concurrency: 1 });
  await assertAlerts(options(), burst(90, (clock) => clock.sleep(10_000)), []);
  await assertAlerts(options(), burst(240, (clock) => clock.sleep(10_000)), [
    '{alertname="MessagesWaitTooLong",queue="shop"}',
    '{alertname="QueueHasProblem",queue="shop"}',
  ]);
}, { ignore });

test(
  "pauses for a service's rate limit raise an alert only if the work does not go on",
  async () => {
    const options = (): BabelQueueOptions => ({ companion: memoryCompanion() });
    const callsByMinute = new Map<number, number>();
    const limited = burst(130, (clock) => {
      // The service's minute does not begin with a scrape.
      const atMs = clock.now() + 20_000;
      const minute = Math.floor(atMs / 60_000);
      callsByMinute.set(minute, (callsByMinute.get(minute) ?? 0) + 1);
      if (callsByMinute.get(minute)! > 10) throw new RateLimitError(60_000 - atMs % 60_000);
    });
    await assertAlerts(options(), limited, []);
    await assertAlerts(options(), burst(30, () => Promise.reject(new RateLimitError(50_000))), [
      '{alertname="MessagesWaitTooLong",queue="shop"}',
      '{alertname="QueueHasProblem",queue="shop"}',
    ]);
  },
  { ignore },
);

/** Publishes two messages a minute, whose handler throws this error. */
function throwing(error: Error, more: readonly string[] = []): Parameters<typeof assertAlerts>[1] {
  return async ({ bq }, minute) => {
    if (minute === 0) bq.handle(DEFERRED, () => Promise.reject(error));
    for (const urn of [DEFERRED, DEFERRED, ...more]) await bq.publish(urn, {});
  };
}

test(
  "handlers that defer every message raise an alert without a companion",
  () =>
    assertAlerts({}, throwing(new DeferError(120_000)), [
      '{alertname="QueueOnlyDefers",queue="shop"}',
    ]),
  { ignore },
);

test(
  "deferrals beside handled messages, until the morning, or of one message raise none",
  async () => {
    await assertAlerts({}, throwing(new DeferError(120_000), [URN]), []);
    await assertAlerts({}, throwing(new DeferError(8 * 3_600_000)), []);
    await assertAlerts({}, async ({ bq }, minute) => {
      if (minute > 0) return;
      await bq.handle(DEFERRED, () => Promise.reject(new DeferError(45_000))).publish(DEFERRED, {});
    }, []);
  },
  { ignore },
);

test("messages that wait for the rate limit of their key raise none", async () => {
  const key = (): string => "tenant";
  await assertAlerts(
    { rateLimit: { max: 1, perMs: 86_400_000, key } },
    ({ bq }) => bq.publish(URN, {}),
    [],
  );
  const refused = throwing(new RateLimitError(120_000, { keyOnly: true }));
  await assertAlerts({ rateLimit: { max: 1_000, perMs: 1_000, key } }, refused, []);
}, { ignore });

test(
  "promtool accepts the metrics, and the rules and the manual name no others",
  () =>
    withClient({ companion: memoryCompanion() }, async ({ bq }) => {
      await bq.publish(URN, {}, { queue: 'a"b\\c' });
      const handler = inspector(bq, { authorize: () => true });
      const metrics = await (await handler(new Request("http://localhost/metrics"))).text();
      const { code, stderr } = await shell('printf %s "$1" | promtool check metrics', metrics);
      assert.equal(code, 0, stderr);
      const namesIn = (text: string): Set<string> => new Set(text.match(/bq_inspector_\w+/g));
      for (
        const file of [RULES, new URL("../../../docs/reference/metrics.md", import.meta.url)]
      ) {
        assert.deepEqual(namesIn(readFileSync(file, "utf8")), namesIn(metrics));
      }
    }),
  { ignore },
);
