/**
 * `transportFromUrl` of every broker: its keys, and errors that show no secret. Nothing connects.
 *
 * @module
 */

import assert from "node:assert/strict";
import { transportFromUrl as artemis } from "@bq/artemis";
import { transportFromUrl as serviceBus } from "@bq/azure-service-bus";
import { optionsOfUrl } from "@bq/core/transport";
import { transportFromUrl as kafka } from "@bq/kafka";
import { transportFromUrl as pulsar } from "@bq/pulsar";
import { transportFromUrl as rabbitmq } from "@bq/rabbitmq";
import { transportFromUrl as redis } from "@bq/redis";
import { transportFromUrl as sqs } from "@bq/sqs";
import { test } from "../../fixtures/harness.ts";

test("optionsOfUrl() decodes its keys and leaves the rest of the URL as it is", () => {
  const keys = { group: (group: string) => ({ group }) };
  assert.deepEqual(optionsOfUrl(' "x://u:p%3F@h?a=%20&group=b%26c+d&z" ', keys), {
    group: "b&c d",
    url: "x://u:p%3F@h?a=%20&z",
  });
  assert.throws(() => optionsOfUrl("x://h?group=a&group=b", keys), /'group' twice/);
  assert.throws(() => optionsOfUrl("x://h?gruop=a", keys, ["ssl"]), /the keys are ssl, group$/);
});

test("transportFromUrl() takes the settings of a transport from the query", () => {
  const delay = ({ capabilities }: ReturnType<typeof rabbitmq>): string =>
    capabilities.publishDelay.kind;
  for (const query of ["layout=zset&prefix=a:", "laravel=1&prefix=a:", "cluster=1&laravel=1"]) {
    assert.equal(delay(redis(`redis://127.0.0.1?${query}`)), "native");
  }
  assert.equal(delay(redis("redis://127.0.0.1")), "none");
  assert.throws(() => redis("redis://127.0.0.1?prefix=a:"), /legacy layout has no use for it/);
  assert.equal(delay(rabbitmq("amqp://127.0.0.1?heartbeat=5&delay=queues")), "native");
  assert.deepEqual(kafka("kafka://127.0.0.1?ssl=1&tiers=500,9000").capabilities.publishDelay, {
    kind: "tiers",
    tiersMs: [500, 9_000],
  });
  assert.equal(delay(artemis("artemis+ssl://127.0.0.1?scheduler=off")), "none");
  assert.equal(pulsar("ws://127.0.0.1?subscription_type=Failover").capabilities.order, "key");
  assert.equal(pulsar("pulsar://127.0.0.1").capabilities.peek, false);
  assert.equal(
    pulsar("pulsar://127.0.0.1?admin_url=http://127.0.0.1:8080").capabilities.peek,
    true,
  );
  assert.equal(sqs("sqs://eu-central-1?fifo=1").capabilities.order, "key");
  const login = "Endpoint=sb://127.0.0.1;SharedAccessKeyName=a;SharedAccessKey=b";
  for (const url of [`${login};Sessions=true`, "sb://a:b@127.0.0.1?sessions=1"]) {
    assert.equal(serviceBus(url).capabilities.order, "key");
  }
  assert.notEqual(serviceBus(login).capabilities.order, "key");
});

test("no error of transportFromUrl() shows a secret", () => {
  const makers = { redis, amqp: rabbitmq, kafka, artemis, ws: pulsar, sqs, sb: serviceBus };
  for (const [scheme, make] of Object.entries(makers)) {
    const rests = [
      "u:hunter2@h?oops=1",
      "u:1?hunter2@h",
      "u:1?hunter2=x@h",
      "u:hunter2#@h",
      "u:1/hunter2@h",
      "u:hunter2%@h",
      "h?secret=hunter2",
      "h?credentials=hunter2",
    ];
    for (const url of [...rests.map((rest) => `${scheme}://${rest}`), "other://u:hunter2@h"]) {
      assert.throws(() => make(url), (error: Error & { code?: string }) => {
        assert.equal(error.code, "invalid_option", url);
        assert.doesNotMatch(error.message, /hunter2/, url);
        return true;
      });
    }
  }
});
