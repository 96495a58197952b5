/**
 * Tests the spans and metrics of `otel({ contract: "1.9" })` (`otel/conventions.ts`).
 *
 * The _contract_ fixes the names of spans, attributes and metrics for the BabelQueue SDKs of all
 * languages. `otel_test.ts` covers the default version, 1.8. Contract: C238, C239, C239a, C241,
 * C245.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import { BabelQueue, type BabelQueueEvent, memory, NonRetriableError } from "@bq/core";
import { otel, publish, wrapHandler } from "@bq/core/otel";
import type { Transport } from "@bq/core/transport";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

const CONTRACT_1_9 = { contract: "1.9" } as const;
const QUIET = { onEvent(): void {} };

class LedgerError extends Error {
  readonly code: string = "ECONNRESET";
}

/** Creates a memory transport in which the given members are replaced. */
function transportWith(changed: Partial<Transport>): Transport {
  const inner = memory();
  return new Proxy(changed as Transport, {
    get(own, name) {
      const value = Reflect.get(own, name) ?? Reflect.get(inner, name);
      return typeof value === "function" ? value.bind(inner) : value;
    },
  });
}

function encodeEnvelope(meta: object, traceId: string = crypto.randomUUID()): Uint8Array {
  const envelope = { job: URN, trace_id: traceId, data: {}, meta, attempts: 0 };
  return new TextEncoder().encode(JSON.stringify(envelope));
}

test("the send and process spans have exactly the attributes of contract 1.9", () =>
  withTracedClient(async ({ bq, span }) => {
    let traceId = "";
    bq.handle(URN, (_, ctx) => void (traceId = ctx.traceId));
    const id = await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const commonAttributes = {
      "messaging.system": "babelqueue",
      "messaging.destination.name": "orders",
      "messaging.message.id": id,
      "messaging.message.conversation_id": traceId,
      "babelqueue.urn": URN,
      "babelqueue.schema_version": 1,
    };
    const sent = span("send orders");
    const processed = span("process orders");
    assert.deepEqual(sent.attributes, {
      ...commonAttributes,
      "messaging.operation.name": "send",
      "messaging.operation.type": "send",
      "messaging.operation": "publish",
    });
    assert.deepEqual(processed.attributes, {
      ...commonAttributes,
      "messaging.operation.name": "process",
      "messaging.operation.type": "process",
      "messaging.operation": "process",
      "messaging.consumer.group.name": "billing",
      "babelqueue.attempts": 0,
      "messaging.babelqueue.attempts": 0,
    });
    assert.equal(sent.kind, SpanKind.PRODUCER);
    assert.deepEqual(sent.status, { code: SpanStatusCode.UNSET });
    assert.equal(processed.kind, SpanKind.CONSUMER);
    assert.equal(sent.instrumentationScope.schemaUrl, "https://opentelemetry.io/schemas/1.44.0");
  }, { ...CONTRACT_1_9, consumerGroup: "billing" }));

test("a blank meta.queue and a missing meta.id are omitted from the span and the metric labels", () =>
  withTracedClient(
    async ({ bq, span, measured }) => {
      bq.handle(URN, () => {});
      await bq.publishRaw("orders", encodeEnvelope({ queue: " \t", schema_version: 1 }));
      await bq.consume({ waitMs: 0 });
      const { attributes } = span("process");
      assert.equal(attributes["messaging.destination.name"], undefined);
      assert.equal(attributes["messaging.message.id"], undefined);
      assert.deepEqual(
        (await measured()).get("messaging.client.consumed.messages")![0]!.attributes,
        {
          "messaging.system": "babelqueue",
          "messaging.operation.name": "process",
        },
      );
    },
    CONTRACT_1_9,
    QUIET,
  ));

test("the metrics count failures, retries and dead letters, and have only the labels of the contract", () =>
  withTracedClient(
    async ({ bq, spans, measured }) => {
      bq.handle(URN, () => Promise.reject(new LedgerError("down")));
      await bq.publish(URN, {});
      while ((await bq.size("orders.dlq")).ready === 0) await bq.consume({ waitMs: 0 });
      const points = await measured();
      const labels = (operation: string) => ({
        "messaging.system": "babelqueue",
        "messaging.operation.name": operation,
        "messaging.destination.name": "orders",
      });

      // The message fails on all 3 attempts, which is the default maximum.
      const counters = [
        { name: "messaging.client.sent.messages", value: 1, operation: "send" },
        { name: "messaging.client.consumed.messages", value: 3, operation: "process" },
        { name: "babelqueue.retries", value: 2, operation: "process" },
        { name: "babelqueue.dlq.messages", value: 1, operation: "process" },
      ];
      for (const { name, value, operation } of counters) {
        const actual = points.get(name);
        assert.deepEqual(
          actual,
          [{ value, attributes: labels(operation) }],
          `${name} is ${JSON.stringify(actual)}`,
        );
      }
      assert.deepEqual(
        points.get("messaging.process.duration")!.map(({ attributes }) => attributes),
        [
          { ...labels("process"), "error.type": "LedgerError" },
        ],
      );
      // The URN label and these two metric names belong to contract 1.8.
      assert.doesNotMatch(JSON.stringify([...points]), /urn:|\.retried|dead_lettered/);

      // The last span belongs to attempt 3, so it counts 2 earlier attempts.
      const { attributes, status } = spans().at(-1)!;
      assert.equal(attributes["babelqueue.attempts"], 2);
      assert.equal(attributes["error.type"], "LedgerError");
      assert.deepEqual(status, { code: SpanStatusCode.ERROR, message: "down" });
    },
    CONTRACT_1_9,
    QUIET,
  ));

/** A library class as a minifier leaves it: renamed, but with its `bqName`. */
class Xe extends Error {
  static readonly bqName: string = "NonRetriableError";
}
class CardDeclined extends NonRetriableError {}

for (
  const { what, error, type } of [
    { what: "a minified library class", error: new Xe("no order"), type: "NonRetriableError" },
    { what: "a subclass of a library class", error: new CardDeclined("no"), type: "CardDeclined" },
  ]
) {
  test(`error.type is ${type} for ${what}`, () =>
    withTracedClient(
      async ({ bq, span }) => {
        bq.handle(URN, () => Promise.reject(error), { maxAttempts: 1 });
        await bq.publish(URN, {});
        await bq.consume({ waitMs: 0 });
        assert.equal(span("process orders").attributes["error.type"], type);
      },
      CONTRACT_1_9,
      QUIET,
    ));
}

test("the span of a rejected publish has the message id and the conversation id", () =>
  withTracedClient(
    async ({ bq, span }) => {
      await assert.rejects(bq.publish(URN, {}, { messageId: "m-1" }));
      const sent = span("send orders");
      const { attributes, status } = sent;
      assert.equal(status.code, SpanStatusCode.ERROR);
      assert.equal(attributes["messaging.message.id"], "m-1");
      assert.equal(
        String(attributes["messaging.message.conversation_id"]).replaceAll("-", ""),
        sent.spanContext().traceId,
      );
    },
    CONTRACT_1_9,
    { transport: transportWith({ publish: () => Promise.reject(new Error("full")) }) },
  ));

const SYSTEM_CASES = [
  { name: "sqs", options: CONTRACT_1_9, system: "aws_sqs" },
  { name: "azure-service-bus", options: CONTRACT_1_9, system: "servicebus" },
  { name: "artemis", options: CONTRACT_1_9, system: "activemq" },
  { name: "redis", options: { ...CONTRACT_1_9, system: "valkey" }, system: "valkey" },
  { name: "redis", options: {}, system: "babelqueue" },
] as const;

for (const { name, options, system } of SYSTEM_CASES) {
  test(`on ${name}, otel(${JSON.stringify(options)}) sets messaging.system to '${system}'`, () =>
    withTracedClient(
      async ({ bq, spans }) => {
        await bq.publish(URN, {});
        assert.equal(spans()[0]!.attributes["messaging.system"], system);
      },
      options,
      { transport: transportWith({ name }) },
    ));
}

test("a plugin shared by two different brokers sets messaging.system to 'babelqueue'", () =>
  withTracedClient(async ({ spans }) => {
    const plugin = otel(CONTRACT_1_9);
    const clients = ["redis", "kafka"].map((name) =>
      new BabelQueue(transportWith({ name })).use(plugin)
    );
    await clients[0]!.publish(URN, {});
    for (const client of clients) await client.close();
    assert.equal(spans()[0]!.attributes["messaging.system"], "babelqueue");
  }));

test("ctx.publish() keeps a trace_id that is not a UUID, and hashing that id warns only once", () => {
  const events: BabelQueueEvent[] = [];
  return withTracedClient(
    async ({ bq }) => {
      const followUpTraceIds: string[] = [];
      bq.handle(URN, (_, ctx) => ctx.publish("urn:babel:mail:send", {}));
      bq.handle("urn:babel:mail:send", (_, { traceId }) => void followUpTraceIds.push(traceId));
      // "order-41" travels with a `traceparent`. "order-42" has none, so only that id is hashed.
      await bq.publish(URN, {}, { traceId: "order-41" });
      for (const id of ["a", "b"]) {
        await bq.publishRaw(
          "orders",
          encodeEnvelope({ id, queue: "orders", schema_version: 1 }, "order-42"),
        );
      }
      while (followUpTraceIds.length < 3) await bq.consume({ waitMs: 0 });
      assert.deepEqual(followUpTraceIds, ["order-41", "order-42", "order-42"]);
      const warnings = events.filter((event) => event.type === "warning").filter(({ code }) =>
        code === "traceIdHashed"
      );
      assert.deepEqual(warnings.map(({ message }) => /order-\d+/.exec(message)?.[0]), ["order-42"]);
    },
    CONTRACT_1_9,
    { onEvent: (event) => void events.push(event) },
  );
});

test("the standalone publish() and wrapHandler() apply the options contract and system", () =>
  withTracedClient(async ({ span }) => {
    const tracer = trace.getTracer("test");
    const options = { ...CONTRACT_1_9, system: "kafka" };
    const handler = wrapHandler(tracer, ({ meta }) => meta.id, {}, options);
    const id = await publish(tracer, URN, {}, handler, { ...options, queue: "mail" });
    for (const { name, attributes } of [span("send mail"), span("process mail")]) {
      const system = attributes["messaging.system"];
      const messageId = attributes["messaging.message.id"];
      assert.equal(system, "kafka", `'${name}' has the system ${system}`);
      assert.equal(messageId, id, `'${name}' has the message id ${messageId} instead of ${id}`);
    }

    // A blank URN gives no envelope, so the span has no message id.
    await assert.rejects(publish(tracer, " ", {}, handler, options), { code: "invalid_envelope" });
    assert.equal(span("send default").attributes["messaging.message.id"], undefined);
  }));

test("otel() throws for an unknown contract, and lists the valid versions", () => {
  assert.throws(() => otel({ contract: "2" as never }), /'contract' to '2'.*'1\.8', '1\.9'/);
});

test("otel() throws for a system that is not a string", () => {
  assert.throws(() => otel({ system: 7 as never }), /'system'/);
});
