/**
 * The URLs of every broker, in its factory and in `transportFromUrl`: their keys, and errors that show no secret. Nothing connects.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import * as artemisPackage from "@bq/artemis";
import * as serviceBusPackage from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { optionsOfUrl, type Transport, withUrlKeys } from "@bq/core/transport";
import * as kafkaPackage from "@bq/kafka";
import * as pulsarPackage from "@bq/pulsar";
import * as rabbitmqPackage from "@bq/rabbitmq";
import * as redisPackage from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import * as sqsPackage from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { test } from "../../fixtures/harness.ts";

test("optionsOfUrl() decodes its keys and leaves the rest of the URL as it is", () => {
  const keys = { group: (group: string) => ({ group }) };
  assert.deepEqual(optionsOfUrl(' "x://u:p%3F@h?a=%20&group=b%26c+d&z" ', keys), {
    group: "b&c d",
    url: "x://u:p%3F@h?a=%20&z",
  });
  assert.throws(() => optionsOfUrl("x://h?group=a&group=b", keys), /'group' appears twice/);
  assert.throws(
    () => optionsOfUrl("x://h?gruop=a", keys, ["ssl"]),
    /valid parameters are ssl, group$/,
  );
});

for (const by of ["a factory", "transportFromUrl()"]) {
  const pick = <T>(
    factory: (url: string) => T,
    { transportFromUrl }: { transportFromUrl(url: string): T },
  ) => by === "a factory" ? factory : transportFromUrl;
  const artemis = pick(artemisPackage.artemis, artemisPackage);
  const serviceBus = pick(serviceBusPackage.serviceBus, serviceBusPackage);
  const kafka = pick(kafkaPackage.kafka, kafkaPackage);
  const pulsar = pick(pulsarPackage.pulsar, pulsarPackage);
  const rabbitmq = pick(rabbitmqPackage.rabbitmq, rabbitmqPackage);
  const redis = pick(redisPackage.redis, redisPackage);
  const sqs = pick(sqsPackage.sqs, sqsPackage);

  test(`${by} takes the settings of a transport from the query`, () => {
    const delay = ({ capabilities }: ReturnType<typeof rabbitmq>): string =>
      capabilities.publishDelay.kind;
    for (const query of ["layout=zset&prefix=a:", "laravel=1&prefix=a:", "cluster=1&laravel=1"]) {
      assert.equal(delay(redis(`redis://127.0.0.1?${query}`)), "native");
    }
    assert.equal(delay(redis("redis://127.0.0.1")), "none");
    assert.throws(() => redis("redis://127.0.0.1?prefix=a:"), /legacy layout does not use it/);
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

  test(`no error of ${by} shows a secret`, () => {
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
}

test("every factory takes a URL and options, which win over its query", () => {
  const delay = ({ capabilities }: Transport): string => capabilities.publishDelay.kind;
  const { redis } = redisPackage;
  assert.equal(delay(redis("redis://127.0.0.1", { layout: "zset" })), "native");
  assert.equal(delay(redis("redis://127.0.0.1?layout=zset", { layout: "legacy" })), "none");
  assert.equal(delay(redis({ url: "redis://127.0.0.1?layout=zset" })), "native");
  assert.equal(delay(rabbitmqPackage.rabbitmq("amqp://127.0.0.1", { delay: "queues" })), "native");
  assert.equal(delay(kafkaPackage.kafka("kafka://127.0.0.1", { retryTiersMs: [500] })), "tiers");
  assert.equal(delay(artemisPackage.artemis("artemis://127.0.0.1", { scheduler: false })), "none");
  for (
    const { capabilities } of [
      pulsarPackage.pulsar("ws://127.0.0.1", { subscriptionType: "Failover" }),
      sqsPackage.sqs("sqs://eu-central-1", { fifo: true }),
      serviceBusPackage.serviceBus("sb://a:b@127.0.0.1", { sessions: true }),
    ]
  ) assert.equal(capabilities.order, "key");
  const refused = /Cannot use the second argument/;
  assert.throws(() => redis({ url: "redis://127.0.0.1" }, { layout: "zset" }), refused);
  assert.throws(() => redis("redis://127.0.0.1", "zset" as never), refused);
});

test("the factories of the edge take a URL and options too", () => {
  const [url, token] = ["http://127.0.0.1", { credentials: { token: "a" } }];
  assert.equal(redisHttp(url, { ...token, layout: "zset" }).policy.broker, "redis-zset");
  const key = { credentials: { accessKeyId: "test", secretAccessKey: "test" } };
  assert.equal(sqsFetch("sqs://eu-central-1", { ...key, fifo: true }).capabilities.order, "key");
  assert.equal(serviceBusRest("sb://a:b@127.0.0.1", { sessions: true }).capabilities.order, "key");

  const refused = /Cannot use the second argument/;
  assert.throws(() => redisHttp({ url, ...token }, token), refused);
  assert.throws(() => sqsFetch({ url: "sqs://eu-central-1", ...key }, key), refused);
  assert.throws(() => serviceBusRest({ url: "sb://a:b@127.0.0.1" }, { sessions: true }), refused);
  assert.throws(() => redisHttp(url), /'credentials'/);
  assert.throws(() => sqsFetch("sqs://eu-central-1"), /'credentials'/);
});

test("withUrlKeys() joins an object of the URL with one of the options", () => {
  const keys = { type: (type: string) => ({ more: { type } }) };
  const given = { url: "x://h?type=a", more: { size: 1 } };
  assert.deepEqual(withUrlKeys<object>(given, keys), {
    url: "x://h",
    more: { type: "a", size: 1 },
  });
});

const FACTORIES_WITH_DEFAULT_URL = [
  artemisPackage.artemis,
  kafkaPackage.kafka,
  pulsarPackage.pulsar,
  rabbitmqPackage.rabbitmq,
  redisPackage.redis,
  redisPackage.redisCompanion,
  sqsPackage.sqs,
];
const FACTORIES_THAT_NEED_A_URL = [
  serviceBusPackage.serviceBus,
  serviceBusRest,
  redisHttp,
  sqsFetch,
];

for (const factory of [...FACTORIES_WITH_DEFAULT_URL, ...FACTORIES_THAT_NEED_A_URL]) {
  test(`${factory.name}(undefined, options) reports that the URL is missing`, () => {
    assert.throws(() => factory(undefined as never, {} as never), {
      code: "invalid_option",
      message: /the URL is missing/,
    });
  });
}

for (const factory of FACTORIES_WITH_DEFAULT_URL) {
  test(`${factory.name}() accepts a missing URL if no options follow`, () => {
    assert.doesNotThrow(() => factory());
    assert.doesNotThrow(() => factory(undefined));
  });
}
