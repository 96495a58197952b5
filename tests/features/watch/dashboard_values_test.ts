/**
 * Tests the values that `examples/prometheus/grafana_dashboard.json` shows for rare failures and
 * long jobs, as promtool computes them.
 *
 * The series use promtool's notation, with one sample per minute: `1x10` is a 1 and ten more,
 * `0+600x20` grows by 600 per sample, and `_x10` is ten missing samples.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { monitor } from "@bq/core";
import { absentPromtool } from "../../fixtures/brokers/promtool.ts";
import { shell } from "../../fixtures/brokers/shell.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const ignore = await absentPromtool();

const FILE = new URL("../../../examples/prometheus/grafana_dashboard.json", import.meta.url);
const PANELS: { title: string; targets: { expr: string }[] }[] =
  JSON.parse(readFileSync(FILE, "utf8")).panels;

/** Asserts a panel's highest value for the production namespace in the first 20 minutes. */
async function assertPeak(
  title: string,
  series: Readonly<Record<string, string>>,
  value: number,
): Promise<void> {
  const query = PANELS.find((panel) => panel.title === title)!.targets[0]!.expr
    .replaceAll("$__rate_interval", "4m").replaceAll("$namespace", "production")
    .replace(/\$(queue|job)/g, ".*");
  const expr = `round(max(max_over_time(((${query}) >= 0)[20m:1m])), 0.001)`;
  const tests = [{
    interval: "1m",
    input_series: Object.entries(series).map(([series, values]) => ({ series, values })),
    promql_expr_test: [{ expr, eval_time: "20m", exp_samples: [{ labels: "{}", value }] }],
  }];
  mkdirSync(".out", { recursive: true });
  const folder = mkdtempSync(join(".out", "dashboard-"));
  try {
    writeFileSync(join(folder, "test.yaml"), JSON.stringify({ tests }));
    const { code, stderr } = await shell('promtool test rules "$1" >&2', join(folder, "test.yaml"));
    assert.equal(code, 0, stderr);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

const startTimeSeries = (namespace: string): string =>
  `bq_start_time_seconds{namespace="${namespace}"}`;
const failureSeries = (namespace: string): string =>
  `bq_deliveries_total{namespace="${namespace}",queue="shop",urn="${URN}",outcome="failed"}`;
/** One failure in the rate interval of four minutes: 1 / 240 s, rounded to three decimals. */
const SINGLE_FAILURE_RATE = 0.004;

const WORKER_STARTS = [
  { when: "between two scrapes", startTimes: "0x20" },
  { when: "before a worker's first scrape", startTimes: "_x10 590x10" },
];

for (const { when, startTimes } of WORKER_STARTS) {
  test(`the dashboard shows a single failure ${when}, and ignores other namespaces`, async () => {
    await assertPeak("Failures, by URN", {
      [startTimeSeries("staging")]: "0x20",
      [failureSeries("staging")]: "0+600x20",
      [startTimeSeries("production")]: startTimes,
      [failureSeries("production")]: "_x10 1x10",
    }, SINGLE_FAILURE_RATE);
  }, { ignore });
}

test(
  "old failures do not show again after a gap in the scrapes",
  () =>
    assertPeak("Failures, by URN", {
      [startTimeSeries("production")]: "-9000x5 stale _x5 -9000x10",
      [failureSeries("production")]: "500x5 stale _x5 500x10",
    }, 0),
  { ignore },
);

test(
  "the dashboard shows a median handler time of 20 minutes for a single 20-minute job",
  () =>
    withClient({ handlerTimeoutMs: 3_600_000 }, async ({ bq, clock }) => {
      const fetch = monitor(bq);
      await bq.handle(URN, () => clock.sleep(1_200_000)).publish(URN, {});
      void bq.run();
      await clock.advance(1_201_000);
      const text = await (await fetch(new Request("http://localhost/metrics"))).text();
      const buckets = Array.from(
        text.matchAll(/^(bq_handler_duration_seconds_bucket\{.*)\} (\d+)$/gm),
        ([, name, count]) => [`${name},namespace="production"}`, `_x10 ${count}x10`],
      );
      const series = { [startTimeSeries("production")]: "0x20", ...Object.fromEntries(buckets) };
      // The job falls in the bucket from 600 s to 1,800 s, whose midpoint is 1,200 s.
      await assertPeak("Handler time, median", series, 1_200);
    }),
  { ignore },
);

test("a queue's counters start at 0 even if monitor() is called after run()", () =>
  withClient({ deadLetter: true }, async ({ bq, clock }) => {
    void bq.handle(URN, () => {}).run();
    await clock.advance(0);
    const text = await (await monitor(bq)(new Request("http://localhost/metrics"))).text();
    assert.match(text, /^bq_settlements_total\{queue="shop",settlement="deadLettered"\} 0$/m);
  }));
