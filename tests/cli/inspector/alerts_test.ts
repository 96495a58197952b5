/**
 * Tests the Prometheus alert rules in `examples/prometheus/alerts.yaml`.
 *
 * A scenario runs a worker of the queue `shop` for 50 minutes on a fake clock. `promtool` then
 * evaluates the rules on real scrapes of the inspector and of the worker's `monitor`.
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
/** A scenario supplies the handler for this URN. The handler for `URN` always succeeds. */
const PAYMENT_URN = "urn:babel:payments:capture";
const MINUTES = 50;

/** What the application does at the start of each minute. */
type Workload = (fixture: ClientFixture, minute: number) => Promise<unknown>;

/** Calls `work` and scrapes once a minute, then asserts the labels of all alerts that fired. */
function assertAlerts(
  options: BabelQueueOptions & { readonly transport?: MemoryTransport },
  work: Workload,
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
    `${how}, a queue that has no worker raises QueueHasProblem`,
    () =>
      assertAlerts(options(), ({ bq }) => bq.publish(URN, {}, { queue: "shpo" }), [
        '{alertname="QueueHasProblem",queue="shpo"}',
      ]),
    { ignore },
  );

  test(
    `${how}, normal work, old dead letters and a queue that another SDK drains raise no alert`,
    () => {
      const store = new MemoryStore();
      const transport = memory({ store });
      return withClient({ queue: "legacy", transport: memory({ store }) }, ({ bq: otherSdk }) => {
        otherSdk.handle(URN, () => {});
        return assertAlerts({ ...options(), transport }, async ({ bq }, minute) => {
          if (minute === 0) await bq.publish(URN, {}, { queue: "shop.dlq" });
          if (minute % 12 === 0) await otherSdk.consume({ waitMs: 0 });
          for (const queue of ["shop", "legacy"]) await bq.publish(URN, {}, { queue });
        }, []);
      });
    },
    { ignore },
  );

  test(
    `${how}, bq.pause() raises no alert`,
    () =>
      assertAlerts(options(), async ({ bq }, minute) => {
        if (minute === 1) bq.pause();
        await bq.publish(URN, {});
      }, []),
    { ignore },
  );
}

test(
  "an operator's pause raises no alert, even on a queue without a running worker",
  () =>
    assertAlerts({ companion: memoryCompanion() }, async ({ bq, clock }, minute) => {
      for (const queue of ["shop", "mail"]) {
        if (minute === 0) await advanceUntilSettled((await planPause(bq, queue)).apply(), clock);
        await bq.publish(URN, {}, { queue });
      }
    }, []),
  { ignore },
);

/** Publishes `count` messages in minute 16, and handles them with `handle`. */
function burst(
  count: number,
  handle: (clock: ClientFixture["clock"]) => void | Promise<void>,
): Workload {
  return async ({ bq, clock }, minute) => {
    if (minute === 0) bq.handle(PAYMENT_URN, () => handle(clock));
    if (minute === 16) await bq.publishMany(Array(count).fill({ message: PAYMENT_URN, data: {} }));
  };
}

test("a burst that is drained in 15 minutes raises no alert", async () => {
  const options = { companion: memoryCompanion(), concurrency: 1 };
  // 90 messages of 10 s each take 15 minutes.
  await assertAlerts(options, burst(90, (clock) => clock.sleep(10_000)), []);
}, { ignore });

test("a burst that takes 40 minutes to drain raises the backlog alerts", async () => {
  const options = { companion: memoryCompanion(), concurrency: 1 };
  // 240 messages of 10 s each take 40 minutes.
  await assertAlerts(options, burst(240, (clock) => clock.sleep(10_000)), [
    '{alertname="MessagesWaitTooLong",queue="shop"}',
    '{alertname="QueueHasProblem",queue="shop"}',
  ]);
}, { ignore });

test("pauses for a RateLimitError raise no alert while the backlog drains", async () => {
  // The service allows 10 calls a minute, so 130 messages take about 13 minutes.
  const callsByMinute = new Map<number, number>();
  const rateLimited = burst(130, (clock) => {
    // Shift the service's minutes, so that they do not start at a scrape.
    const atMs = clock.now() + 20_000;
    const minute = Math.floor(atMs / 60_000);
    callsByMinute.set(minute, (callsByMinute.get(minute) ?? 0) + 1);
    if (callsByMinute.get(minute)! > 10) throw new RateLimitError(60_000 - atMs % 60_000);
  });
  await assertAlerts({ companion: memoryCompanion() }, rateLimited, []);
}, { ignore });

test("pauses for a RateLimitError raise the backlog alerts if no message succeeds", async () => {
  const alwaysRefused = burst(30, () => Promise.reject(new RateLimitError(50_000)));
  await assertAlerts({ companion: memoryCompanion() }, alwaysRefused, [
    '{alertname="MessagesWaitTooLong",queue="shop"}',
    '{alertname="QueueHasProblem",queue="shop"}',
  ]);
}, { ignore });

/** Each minute, publishes two messages whose handler throws `error`, and one per `extraUrns`. */
function trafficThatThrows(error: Error, extraUrns: readonly string[] = []): Workload {
  return async ({ bq }, minute) => {
    if (minute === 0) bq.handle(PAYMENT_URN, () => Promise.reject(error));
    for (const urn of [PAYMENT_URN, PAYMENT_URN, ...extraUrns]) await bq.publish(urn, {});
  };
}

test(
  "handlers that defer every message raise QueueOnlyDefers, even without a companion",
  () =>
    assertAlerts({}, trafficThatThrows(new DeferError(120_000)), [
      '{alertname="QueueOnlyDefers",queue="shop"}',
    ]),
  { ignore },
);

test("deferrals raise no alert while other messages are handled", async () => {
  await assertAlerts({}, trafficThatThrows(new DeferError(120_000), [URN]), []);
}, { ignore });

test("deferring every message for eight hours raises no alert", async () => {
  await assertAlerts({}, trafficThatThrows(new DeferError(8 * 3_600_000)), []);
}, { ignore });

test("deferring a single message repeatedly raises no alert", async () => {
  await assertAlerts({}, async ({ bq }, minute) => {
    if (minute > 0) return;
    bq.handle(PAYMENT_URN, () => Promise.reject(new DeferError(45_000)));
    await bq.publish(PAYMENT_URN, {});
  }, []);
}, { ignore });

test("messages that wait for their key's rateLimit raise no alert", async () => {
  const rateLimit = { max: 1, perMs: 86_400_000, key: () => "tenant" };
  await assertAlerts({ rateLimit }, ({ bq }) => bq.publish(URN, {}), []);
}, { ignore });

test("messages that wait after a RateLimitError with keyOnly raise no alert", async () => {
  const rateLimit = { max: 1_000, perMs: 1_000, key: () => "tenant" };
  const refused = trafficThatThrows(new RateLimitError(120_000, { keyOnly: true }));
  await assertAlerts({ rateLimit }, refused, []);
}, { ignore });

test(
  "the inspector's metrics pass promtool, and match the names in the rules and the manual",
  () =>
    withClient({ companion: memoryCompanion() }, async ({ bq }) => {
      await bq.publish(URN, {}, { queue: 'a"b\\c' });
      const handler = inspector(bq, { authorize: () => true });
      const metrics = await (await handler(new Request("http://localhost/metrics"))).text();
      const { code, stderr } = await shell('printf %s "$1" | promtool check metrics', metrics);
      assert.equal(code, 0, stderr);

      const namesIn = (text: string): Set<string> => new Set(text.match(/bq_inspector_\w+/g));
      const manual = new URL("../../../docs/reference/metrics.md", import.meta.url);
      assert.deepEqual(namesIn(readFileSync(RULES, "utf8")), namesIn(metrics));
      assert.deepEqual(namesIn(readFileSync(manual, "utf8")), namesIn(metrics));
    }),
  { ignore },
);
