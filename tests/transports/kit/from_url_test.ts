/**
 * Tests how options are read from a broker's URL (`transports/kit/url_options.ts`) by a
 * package's _factory_, such as `redis()`.
 *
 * Nothing connects. The tests observe an option through its effect on the transport's capabilities.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { serviceBus } from "@bq/azure-service-bus";
import { serviceBusRest } from "@bq/azure-service-bus/rest";
import { optionsOfUrl, type Transport, withUrlKeys } from "@bq/core/transport";
import { kafka } from "@bq/kafka";
import { pulsar } from "@bq/pulsar";
import { rabbitmq } from "@bq/rabbitmq";
import { redis, redisCompanion } from "@bq/redis";
import { redisHttp } from "@bq/redis/http";
import { sqs } from "@bq/sqs";
import { sqsFetch } from "@bq/sqs/fetch";
import { test } from "../../fixtures/harness.ts";

const GROUP_KEY = { group: (group: string) => ({ group }) };
const SECOND_ARGUMENT_ERROR = /Cannot use the second argument/;

function delayKind({ capabilities }: Transport): string {
  return capabilities.publishDelay.kind;
}

test("optionsOfUrl() decodes its keys and leaves the rest of the URL unchanged", () => {
  assert.deepEqual(optionsOfUrl(' "x://u:p%3F@h?a=%20&group=b%26c+d&z" ', GROUP_KEY), {
    group: "b&c d",
    url: "x://u:p%3F@h?a=%20&z",
  });
});

test("optionsOfUrl() throws if a key appears twice", () => {
  assert.throws(() => optionsOfUrl("x://h?group=a&group=b", GROUP_KEY), /'group' appears twice/);
});

test("optionsOfUrl() throws for an unknown key, and lists the valid keys", () => {
  assert.throws(
    () => optionsOfUrl("x://h?gruop=a", GROUP_KEY, ["ssl"]),
    /valid parameters are ssl, group$/,
  );
});

for (const query of ["layout=zset&prefix=a:", "laravel=1&prefix=a:", "cluster=1&laravel=1"]) {
  test(`Redis: a factory enables native delays for the query '${query}'`, () => {
    assert.equal(delayKind(redis(`redis://127.0.0.1?${query}`)), "native");
  });
}

test("Redis: a factory defaults to the legacy layout, which has no delays and rejects a prefix", () => {
  assert.equal(delayKind(redis("redis://127.0.0.1")), "none");
  assert.throws(() => redis("redis://127.0.0.1?prefix=a:"), /legacy layout does not use it/);
});

test("RabbitMQ: a factory reads 'delay' from the query", () => {
  assert.equal(delayKind(rabbitmq("amqp://127.0.0.1?heartbeat=5&delay=queues")), "native");
});

test("Kafka: a factory reads 'tiers' from the query", () => {
  assert.deepEqual(kafka("kafka://127.0.0.1?ssl=1&tiers=500,9000").capabilities.publishDelay, {
    kind: "tiers",
    tiersMs: [500, 9_000],
  });
});

test("Artemis: a factory reads 'scheduler' from the query", () => {
  assert.equal(delayKind(artemis("artemis+ssl://127.0.0.1?scheduler=off")), "none");
});

test("Pulsar: a factory reads 'subscription_type' and 'admin_url' from the query", () => {
  assert.equal(pulsar("ws://127.0.0.1?subscription_type=Failover").capabilities.order, "key");
  assert.equal(pulsar("pulsar://127.0.0.1").capabilities.peek, false);
  assert.equal(
    pulsar("pulsar://127.0.0.1?admin_url=http://127.0.0.1:8080").capabilities.peek,
    true,
  );
});

test("SQS: a factory reads 'fifo' from the query", () => {
  assert.equal(sqs("sqs://eu-central-1?fifo=1").capabilities.order, "key");
});

test("Service Bus: a factory reads 'sessions' from a connection string or a query", () => {
  const login = "Endpoint=sb://127.0.0.1;SharedAccessKeyName=a;SharedAccessKey=b";
  assert.equal(serviceBus(`${login};Sessions=true`).capabilities.order, "key");
  assert.equal(serviceBus("sb://a:b@127.0.0.1?sessions=1").capabilities.order, "key");
  assert.notEqual(serviceBus(login).capabilities.order, "key");
});

const byScheme = { redis, amqp: rabbitmq, kafka, artemis, ws: pulsar, sqs, sb: serviceBus };
for (const [scheme, create] of Object.entries(byScheme)) {
  test(`a factory rejects an invalid ${scheme}:// URL without revealing its secret`, () => {
    const suffixes = [
      "u:hunter2@h?oops=1",
      "u:1?hunter2@h",
      "u:1?hunter2=x@h",
      "u:hunter2#@h",
      "u:1/hunter2@h",
      "u:hunter2%@h",
      "h?secret=hunter2",
      "h?credentials=hunter2",
    ];
    for (
      const url of [...suffixes.map((suffix) => `${scheme}://${suffix}`), "other://u:hunter2@h"]
    ) {
      assert.throws(() => create(url), (error: Error & { code?: string }) => {
        assert.equal(error.code, "invalid_option", `${url} failed with code ${error.code}`);
        assert.doesNotMatch(error.message, /hunter2/, `${url} failed with: ${error.message}`);
        return true;
      }, `${url} must be rejected`);
    }
  });
}

test("every factory accepts a URL followed by options, which override the URL's query", () => {
  assert.equal(delayKind(redis("redis://127.0.0.1", { layout: "zset" })), "native");
  assert.equal(delayKind(redis("redis://127.0.0.1?layout=zset", { layout: "legacy" })), "none");
  assert.equal(delayKind(redis({ url: "redis://127.0.0.1?layout=zset" })), "native");
  assert.equal(
    delayKind(rabbitmq("amqp://127.0.0.1", { delay: "queues" })),
    "native",
  );
  assert.equal(
    delayKind(kafka("kafka://127.0.0.1", { retryTiersMs: [500] })),
    "tiers",
  );
  assert.equal(
    delayKind(artemis("artemis://127.0.0.1", { scheduler: false })),
    "none",
  );
  const failover = pulsar("ws://127.0.0.1", { subscriptionType: "Failover" });
  assert.equal(failover.capabilities.order, "key");
  const fifo = sqs("sqs://eu-central-1", { fifo: true });
  assert.equal(fifo.capabilities.order, "key");
  const withSessions = serviceBus("sb://a:b@127.0.0.1", { sessions: true });
  assert.equal(withSessions.capabilities.order, "key");

  // Each of these queries conflicts with its option. RabbitMQ would reject `delay=invalid`.
  const queues = rabbitmq("amqp://127.0.0.1?delay=invalid", { delay: "queues" });
  assert.equal(delayKind(queues), "native");
  const tiered = kafka("kafka://127.0.0.1?tiers=9000", { retryTiersMs: [500] });
  assert.deepEqual(tiered.capabilities.publishDelay, { kind: "tiers", tiersMs: [500] });
  const unscheduled = artemis("artemis://127.0.0.1?scheduler=on", {
    scheduler: false,
  });
  assert.equal(delayKind(unscheduled), "none");
  const forcedFailover = pulsar("ws://127.0.0.1?subscription_type=Shared", {
    subscriptionType: "Failover",
  });
  assert.equal(forcedFailover.capabilities.order, "key");
  const forcedFifo = sqs("sqs://eu-central-1?fifo=0", { fifo: true });
  assert.equal(forcedFifo.capabilities.order, "key");
  const forcedSessions = serviceBus("sb://a:b@127.0.0.1?sessions=0", {
    sessions: true,
  });
  assert.equal(forcedSessions.capabilities.order, "key");
});

test("a factory rejects a second argument that follows options, or that is not an object", () => {
  assert.throws(
    () => redis({ url: "redis://127.0.0.1" }, { layout: "zset" }),
    SECOND_ARGUMENT_ERROR,
  );
  assert.throws(() => redis("redis://127.0.0.1", "zset" as never), SECOND_ARGUMENT_ERROR);
});

const HTTP_URL = "http://127.0.0.1";
const REDIS_LOGIN = { credentials: { token: "a" } };
const SQS_LOGIN = { credentials: { accessKeyId: "test", secretAccessKey: "test" } };

test("the HTTP factories accept a URL followed by options", () => {
  assert.equal(redisHttp(HTTP_URL, { ...REDIS_LOGIN, layout: "zset" }).policy.broker, "redis-zset");
  assert.equal(
    sqsFetch("sqs://eu-central-1", { ...SQS_LOGIN, fifo: true }).capabilities.order,
    "key",
  );
  assert.equal(serviceBusRest("sb://a:b@127.0.0.1", { sessions: true }).capabilities.order, "key");
});

test("the HTTP factories reject a second argument that follows options", () => {
  assert.throws(
    () => redisHttp({ url: HTTP_URL, ...REDIS_LOGIN }, REDIS_LOGIN),
    SECOND_ARGUMENT_ERROR,
  );
  assert.throws(
    () => sqsFetch({ url: "sqs://eu-central-1", ...SQS_LOGIN }, SQS_LOGIN),
    SECOND_ARGUMENT_ERROR,
  );
  assert.throws(
    () => serviceBusRest({ url: "sb://a:b@127.0.0.1" }, { sessions: true }),
    SECOND_ARGUMENT_ERROR,
  );
});

test("redisHttp() and sqsFetch() throw without credentials", () => {
  assert.throws(() => redisHttp(HTTP_URL), /'credentials'/);
  assert.throws(() => sqsFetch("sqs://eu-central-1"), /'credentials'/);
});

test("withUrlKeys() merges a nested option from the URL with the same option from the caller", () => {
  const keys = { type: (type: string) => ({ more: { type } }) };
  const given = { url: "x://h?type=a", more: { size: 1 } };
  assert.deepEqual(withUrlKeys<object>(given, keys), {
    url: "x://h",
    more: { type: "a", size: 1 },
  });
});

const FACTORIES_WITH_DEFAULT_URL = [
  artemis,
  kafka,
  pulsar,
  rabbitmq,
  redis,
  redisCompanion,
  sqs,
];
const FACTORIES_THAT_NEED_A_URL = [
  serviceBus,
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

const MISTYPED_URLS = [
  {
    mistake: "an '@' and then a '/' in a RabbitMQ password",
    create: () => rabbitmq("amqp://shop:x@y/secret@127.0.0.1:5672/shop"),
    message: /unescaped '\/'/,
  },
  {
    mistake: "RabbitMQ URLs that are joined with ';'",
    create: () => rabbitmq("amqp://shop:secret@a//;amqp://shop:secret@b//"),
    message: /unescaped '\/'/,
  },
  {
    mistake: "an '@' and then a '/' in a Redis password",
    create: () => redis("redis://:x@y/secret@127.0.0.1"),
    message: /unescaped '\/'/,
  },
  {
    mistake: "an '@' and then a '?' in a Kafka password",
    create: () => kafka("kafka://shop:x@y?secret@127.0.0.1"),
    message: /unescaped '\?'/,
  },
  {
    mistake: "an '@', a '?' and an '&' in an Artemis password",
    create: () => artemis("artemis://shop:x@y?secret&z@127.0.0.1"),
    message: /unescaped '\?'/,
  },
  {
    mistake: "a Pulsar token after a second '?'",
    create: () => pulsar("ws://127.0.0.1?subscription=mail?token=secret"),
    message: /a second '\?'/,
  },
  {
    mistake: "a Redis password after a second '?'",
    create: () => redis("redis://127.0.0.1?layout=zset&prefix=a?password=secret"),
    message: /a second '\?'/,
  },
];

for (const { mistake, create, message } of MISTYPED_URLS) {
  test(`a factory refuses ${mistake}, without showing the secret`, () => {
    assert.throws(create, (error: Error & { code?: string }) => {
      assert.equal(error.code, "invalid_option");
      assert.match(error.message, message);
      assert.doesNotMatch(error.message, /secret/);
      return true;
    });
  });
}

test("rabbitmq() accepts a list of URLs that each have a query with a password", () => {
  const urls = ["a", "b"].map((host) => `amqps://shop:x&y@${host}?password=z`);
  assert.equal(rabbitmq(urls.join()).forTools!.location().host, "a:5671,b:5671");
});
