/**
 * A marked value is readable only where `docs/operations/personal-data.md` says so.
 *
 * A service on real Redis and PostgreSQL uses each feature, and fails in each way. The test then
 * searches all that it has stored or shown. A new feature joins `canary/features.ts`.
 *
 * @module
 * @level short
 * @portable long
 */

import { publishOnce } from "@bq/core/edge";
import { redis as redisTransport } from "@bq/redis";
import assert from "node:assert/strict";
import { absentRedis, absentSql, startRedis, startSql } from "../fixtures/brokers/mod.ts";
import { test } from "../fixtures/harness.ts";
import { failDeliveries, failPublishes } from "./canary/failures.ts";
import { useFeatures } from "./canary/features.ts";
import { commandsOf, pagesOf, probesOf, spansOf } from "./canary/searches.ts";
import { dump, type Service, user, Welcome, withService } from "./canary/service.ts";
import { markedIn, type Readable, readableIn } from "./canary/values.ts";
import { startWiretap, type Wiretap } from "./canary/wiretap.ts";

// The commands and pages read every queue, so the servers cannot be shared.
const OWN = { own: true };
const ignore = await absentRedis(OWN) || await absentSql("postgres", OWN);

const SETUPS = [
  { companion: "Redis", hasLogger: false },
  { companion: "PostgreSQL", hasLogger: true },
] as const;
const OF_A_MESSAGE: readonly Readable[] = ["id", "header", "unmarked", "undeclared"];

for (const setup of SETUPS) {
  test(`no marked value leaks, with the companion in ${setup.companion}`, async () => {
    await withStores(async (redis, postgres) => {
      const urls = { redisUrl: redis.url, postgresUrl: postgres.url };
      await withService({ ...setup, ...urls }, async (service) => {
        await failPublishes(service);
        await failDeliveries(service);
        await useFeatures(service);

        const companion = setup.companion === "Redis" ? redis : postgres;
        search("commands", await commandsOf(service), [...OF_A_MESSAGE, "progress"]);
        search("pages", await pagesOf(service), [...OF_A_MESSAGE, "progress"]);
        search("Redis", redis.recorded(), OF_A_MESSAGE);
        search("PostgreSQL", postgres.recorded(), [...OF_A_MESSAGE, "key"]);
        search("companion", companion.recorded(), ["result", "progress"]);
        search("logs", service.logs.join("\n"), ["id", "unmarked"]);
        search("events", dump(service.events), ["id", "unmarked"]);
        search("rejections", dump(service.rejections), ["unmarked"]);
        search("spans", spansOf(service), ["id", "unmarked"]);
        search("metrics", dump(await service.measured()), ["urn"]);
        search("probes", await probesOf(service), ["urn"]);
        assert.match(service.logs.join(), /deadLettered/);
        assert.match(spansOf(service), /publish urn:babel:users:created.*settle users/s);

        await checkExceptions(service, redis);
      });
    });
  }, { ignore, lingers: true });
}

/** Asserts that a place has no marked value. Its readable values prove that the search sees it. */
function search(place: string, text: string, readable: readonly Readable[]): void {
  assert.deepEqual(
    { place, leaks: markedIn(text).slice(0, 5), readable: readableIn(text, readable) },
    { place, leaks: [], readable },
  );
}

/** Checks that the search finds marked values where the manual says that they are readable. */
async function checkExceptions({ bq, command }: Service, redis: Wiretap): Promise<void> {
  assert.notDeepEqual(markedIn(await command("peek users --reveal --json")), []);

  const meta = { id: "raw", queue: "users", lang: "php", schema_version: 1, created_at: 1 };
  const data = user("raw");
  const body = JSON.stringify({
    job: Welcome.urn,
    trace_id: crypto.randomUUID(),
    data,
    meta,
    attempts: 0,
  });
  const unencrypted = {
    publishOnce: () => publishOnce(redisTransport(redis.url), Welcome.urn, data),
    publishRaw: () => bq.publishRaw("users", new TextEncoder().encode(body)),
    import: () => command("import - --queue users --yes", { stdin: body }),
  };
  for (const [name, send] of Object.entries(unencrypted)) {
    const before = markedIn(redis.recorded()).length;
    await send();
    assert.ok(markedIn(redis.recorded()).length > before, `the search misses ${name}`);
  }
}

async function withStores(
  work: (redis: Wiretap, postgres: Wiretap) => Promise<void>,
): Promise<void> {
  const servers = await Promise.all([startRedis(OWN), startSql("postgres", OWN)]);
  const redis = await startWiretap(servers[0].url);
  const postgres = await startWiretap(servers[1].url);
  try {
    await work(redis, postgres);
  } finally {
    await Promise.all([redis.close(), postgres.close()]);
    await Promise.all(servers.map((server) => server.stop()));
  }
}
