/**
 * Tests the queries in `examples/prometheus/grafana_dashboard.json` against a real Prometheus that
 * scrapes a worker and an outbox relay.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { DatabaseSync } from "node:sqlite";
import { monitor } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { Outbox, OutboxRelay, sqliteStore } from "@bq/core/outbox";
import { absentPromtool, startPrometheus } from "../../fixtures/brokers/promtool.ts";
import { advanceUntilSettled, URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { withHttp } from "../../fixtures/http.ts";

const ignore = await absentPromtool();

interface Dashboard {
  readonly templating: { readonly list: { readonly query: string }[] };
  readonly panels: { readonly title: string; readonly targets: { readonly expr: string }[] }[];
}

/** Returns the queries of the panels and of the variables, as Grafana would send them. */
function readDashboardQueries(): string[] {
  const file = new URL("../../../examples/prometheus/grafana_dashboard.json", import.meta.url);
  const { panels, templating }: Dashboard = JSON.parse(readFileSync(file, "utf8"));
  return [
    ...templating.list.flatMap(({ query }) => /^label_values\((.*), \w+\)$/.exec(query)?.[1] ?? []),
    ...panels.flatMap(({ targets }) => targets.map(({ expr }) => expr)),
  ].map((query) =>
    query.replaceAll("$queue", "shop").replaceAll("$__rate_interval", "1m")
      .replace(/\$(namespace|job)/g, ".*")
  );
}

async function hasData(prometheus: string, query: string): Promise<boolean> {
  const response = await fetch(`${prometheus}/api/v1/query?${new URLSearchParams({ query })}`);
  const { data } = await response.json();
  return data?.result.some(({ value }: { value: string[] }) => Number.isFinite(Number(value[1])));
}

test(
  "each query of the dashboard returns data",
  () =>
    withClient(
      { deadLetter: true, maxAttempts: 1, companion: memoryCompanion() },
      async (fixture) => {
        const { bq, clock } = fixture;
        const database = new DatabaseSync(":memory:");
        const store = sqliteStore(database);
        await store.migrate();
        const relay = new OutboxRelay(bq, store);
        const fetch = monitor(bq, { relays: [relay] });
        bq.handle(URN, ({ fails }) => assert.ok(!fails));
        const stop = new AbortController();
        const running = Promise.all([
          bq.run({ signal: stop.signal }),
          relay.run({ signal: stop.signal }),
        ]);
        // Each round has a handled message and a dead letter, and ends in a stall.
        const runRound = async (): Promise<void> => {
          bq.resume();
          database.exec("BEGIN");
          await new Outbox(bq, store).publish(database, URN, { fails: true });
          database.exec("COMMIT");
          await clock.advance(5_000);
          bq.pause();
          await bq.publish(URN, {});
          await clock.advance(2 * bq.internals.stallAfterMs);
        };
        await withHttp(fetch, async (url) => {
          const prometheus = await startPrometheus(url);
          try {
            let queriesWithoutData = readDashboardQueries();
            assert.ok(
              queriesWithoutData.length > 10,
              `found only ${queriesWithoutData.length} queries`,
            );
            await eventually(async () => {
              await runRound();
              const found = await Promise.all(
                queriesWithoutData.map((query) => hasData(prometheus.url, query)),
              );
              queriesWithoutData = queriesWithoutData.filter((_, index) => !found[index]);
              assert.deepEqual(queriesWithoutData, []);
            }, { timeoutMs: 60_000 });
          } finally {
            await prometheus.stop();
          }
        });
        stop.abort();
        await advanceUntilSettled(running, clock);
        database.close();
      },
    ),
  { ignore },
);
