/**
 * Tests that with the `gdpr` plugin (`gdpr/`), personal data is readable only where
 * `docs/operations/personal-data.md` says that it is.
 *
 * A _marked_ value is in a field that its schema marks with `x-gdpr-sensitive`. A service on real
 * Redis and PostgreSQL sends recognizable marked values (_canaries_) through each feature and each
 * kind of failure. The test then searches everything that the service has stored or displayed.
 * When you add a feature, add a step for it to `canary/features.ts`.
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
import { collectCommandOutput, crawlInspector, dumpSpans, fetchProbes } from "./canary/searches.ts";
import { dump, type Service, user, Welcome, withService } from "./canary/service.ts";
import { findMarkedValues, findReadableKinds, type Readable } from "./canary/values.ts";
import { startWiretap, type Wiretap } from "./canary/wiretap.ts";

// The commands and pages read every queue, so the servers cannot be shared.
const DEDICATED = { own: true };
const ignore = await absentRedis(DEDICATED) || await absentSql("postgres", DEDICATED);

const SETUPS = [
  { companion: "Redis", hasLogger: false },
  { companion: "PostgreSQL", hasLogger: true },
] as const;
/** The readable values to expect wherever whole messages are stored or displayed. */
const MESSAGE_PARTS: readonly Readable[] = ["id", "header", "unmarked", "undeclared"];

for (const setup of SETUPS) {
  test(`no marked value leaks, with the companion in ${setup.companion}`, async () => {
    await withWiretappedStores(async (redis, postgres) => {
      const urls = { redisUrl: redis.url, postgresUrl: postgres.url };
      await withService({ ...setup, ...urls }, async (service) => {
        await failPublishes(service);
        await failDeliveries(service);
        await useFeatures(service);

        const companion = setup.companion === "Redis" ? redis : postgres;
        assertNoLeak("commands", await collectCommandOutput(service), MESSAGE_PARTS);
        assertNoLeak("pages", await crawlInspector(service), MESSAGE_PARTS);
        assertNoLeak("Redis", redis.recorded(), MESSAGE_PARTS);
        assertNoLeak("PostgreSQL", postgres.recorded(), [...MESSAGE_PARTS, "key"]);
        assertNoLeak("companion", companion.recorded(), ["jobUrn"]);
        assertNoLeak("logs", service.logs.join("\n"), ["id", "unmarked"]);
        assertNoLeak("events", dump(service.events), ["id", "unmarked"]);
        assertNoLeak("rejections", dump(service.rejections), ["unmarked"]);
        assertNoLeak("spans", dumpSpans(service), ["id", "unmarked"]);
        assertNoLeak("metrics", dump(await service.measured()), ["urn"]);
        assertNoLeak("probes", await fetchProbes(service), ["urn"]);
        assert.match(service.logs.join(), /deadLettered/);
        assert.match(dumpSpans(service), /publish urn:babel:users:created.*settle users/s);

        await assertFindsDocumentedPlaintext(service, redis);
      });
    });
  }, { ignore, lingers: true });
}

/**
 * Asserts that `text` contains no marked value. It must contain the `readable` values, so that an
 * empty or incomplete recording cannot pass.
 */
function assertNoLeak(place: string, text: string, readable: readonly Readable[]): void {
  assert.deepEqual(
    {
      place,
      leaks: findMarkedValues(text).slice(0, 5),
      readable: findReadableKinds(text, readable),
    },
    { place, leaks: [], readable },
  );
}

/** Checks that the search finds marked values where the manual says that they are readable. */
async function assertFindsDocumentedPlaintext(
  { bq, command }: Service,
  redis: Wiretap,
): Promise<void> {
  const revealed = await command("peek users --reveal --json");
  assert.notDeepEqual(
    findMarkedValues(revealed),
    [],
    `--reveal showed no marked value: ${revealed}`,
  );

  const meta = { id: "raw", queue: "users", lang: "php", schema_version: 1, created_at: 1 };
  const data = user("raw");
  const body = JSON.stringify({
    job: Welcome.urn,
    trace_id: crypto.randomUUID(),
    data,
    meta,
    attempts: 0,
  });
  const unencryptedSenders = {
    publishOnce: () => publishOnce(redisTransport(redis.url), Welcome.urn, data),
    publishRaw: () => bq.publishRaw("users", new TextEncoder().encode(body)),
    import: () => command("import - --queue users --yes", { stdin: body }),
  };
  for (const [name, send] of Object.entries(unencryptedSenders)) {
    const before = findMarkedValues(redis.recorded()).length;
    await send();
    const after = findMarkedValues(redis.recorded()).length;
    assert.ok(after > before, `found ${before} marked values before ${name}, and ${after} after`);
  }
}

async function withWiretappedStores(
  work: (redis: Wiretap, postgres: Wiretap) => Promise<void>,
): Promise<void> {
  const servers = await Promise.all([startRedis(DEDICATED), startSql("postgres", DEDICATED)]);
  const redis = await startWiretap(servers[0].url);
  const postgres = await startWiretap(servers[1].url);
  try {
    await work(redis, postgres);
  } finally {
    await Promise.all([redis.close(), postgres.close()]);
    await Promise.all(servers.map((server) => server.stop()));
  }
}
