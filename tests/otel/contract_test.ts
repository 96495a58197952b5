/**
 * The spans and metrics of `otel({ contract: "1.9" })`. Contract: C238, C239, C239a, C241, C245.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { trace } from "@opentelemetry/api";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { otel, publish, wrapHandler } from "@bq/core/otel";
import type { Transport } from "@bq/core/transport";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

const NEW = { contract: "1.9" } as const;
const QUIET = { onEvent(): void {} };

class LedgerError extends Error {
  readonly code: string = "ECONNRESET";
}

/** A transport in memory with some other members. */
function transportWith(changed: Partial<Transport>): Transport {
  const inner = memory();
  return new Proxy(changed as Transport, {
    get(own, name) {
      const value = Reflect.get(own, name) ?? Reflect.get(inner, name);
      return typeof value === "function" ? value.bind(inner) : value;
    },
  });
}

function body(meta: object, traceId: string = crypto.randomUUID()): Uint8Array {
  const envelope = { job: URN, trace_id: traceId, data: {}, meta, attempts: 0 };
  return new TextEncoder().encode(JSON.stringify(envelope));
}

test("a publish and a delivery have exactly the attributes of the contract", () =>
  withTracedClient(async ({ bq, span }) => {
    let traceId = "";
    bq.handle(URN, (_, ctx) => void (traceId = ctx.traceId));
    const id = await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    const both = {
      "messaging.system": "babelqueue",
      "messaging.destination.name": "orders",
      "messaging.message.id": id,
      "messaging.message.conversation_id": traceId,
      "babelqueue.urn": URN,
      "babelqueue.schema_version": 1,
    };
    const [sent, processed] = [span("send orders"), span("process orders")];
    assert.deepEqual(sent.attributes, {
      ...both,
      "messaging.operation.name": "send",
      "messaging.operation.type": "send",
      "messaging.operation": "publish",
    });
    assert.deepEqual(processed.attributes, {
      ...both,
      "messaging.operation.name": "process",
      "messaging.operation.type": "process",
      "messaging.operation": "process",
      "messaging.consumer.group.name": "billing",
      "babelqueue.attempts": 0,
      "messaging.babelqueue.attempts": 0,
    });
    assert.deepEqual({ kind: sent.kind, status: sent.status }, { kind: 3, status: { code: 0 } });
    assert.equal(processed.kind, 4);
    assert.equal(sent.instrumentationScope.schemaUrl, "https://opentelemetry.io/schemas/1.44.0");
  }, { ...NEW, consumerGroup: "billing" }));

test("a blank queue and a missing id are left out", () =>
  withTracedClient(
    async ({ bq, span, measured }) => {
      bq.handle(URN, () => {});
      await bq.publishRaw("orders", body({ queue: " \t", schema_version: 1 }));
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
    NEW,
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
      for (
        const [name, value, operation] of [
          ["messaging.client.sent.messages", 1, "send"],
          ["messaging.client.consumed.messages", 3, "process"],
          ["babelqueue.retries", 2, "process"],
          ["babelqueue.dlq.messages", 1, "process"],
        ] as const
      ) assert.deepEqual(points.get(name), [{ value, attributes: labels(operation) }], name);
      assert.deepEqual(
        points.get("messaging.process.duration")!.map(({ attributes }) => attributes),
        [
          { ...labels("process"), "error.type": "LedgerError" },
        ],
      );
      assert.doesNotMatch(JSON.stringify([...points]), /urn:|\.retried|dead_lettered/);
      const { attributes, status } = spans().at(-1)!;
      assert.equal(attributes["babelqueue.attempts"], 2);
      assert.equal(attributes["error.type"], "LedgerError");
      assert.deepEqual(status, { code: 2, message: "down" });
    },
    NEW,
    QUIET,
  ));

test("the span of a refused publish has both ids", () =>
  withTracedClient(
    async ({ bq, span }) => {
      await assert.rejects(bq.publish(URN, {}, { messageId: "m-1" }));
      const sent = span("send orders");
      const { attributes, status } = sent;
      assert.equal(status.code, 2);
      assert.equal(attributes["messaging.message.id"], "m-1");
      assert.equal(
        String(attributes["messaging.message.conversation_id"]).replaceAll("-", ""),
        sent.spanContext().traceId,
      );
    },
    NEW,
    { transport: transportWith({ publish: () => Promise.reject(new Error("full")) }) },
  ));

for (
  const [name, options, system] of [
    ["sqs", NEW, "aws_sqs"],
    ["azure-service-bus", NEW, "servicebus"],
    ["artemis", NEW, "activemq"],
    ["redis", { ...NEW, system: "valkey" }, "valkey"],
    ["redis", {}, "babelqueue"],
  ] as const
) {
  test(`the system of '${name}' with ${JSON.stringify(options)} is ${system}`, () =>
    withTracedClient(
      async ({ bq, spans }) => {
        await bq.publish(URN, {});
        assert.equal(spans()[0]!.attributes["messaging.system"], system);
      },
      options,
      { transport: transportWith({ name }) },
    ));
}

test("a plugin that serves two brokers names neither", () =>
  withTracedClient(async ({ spans }) => {
    const plugin = otel(NEW);
    const clients = ["redis", "kafka"].map((name) =>
      new BabelQueue(transportWith({ name })).use(plugin)
    );
    await clients[0]!.publish(URN, {});
    for (const client of clients) await client.close();
    assert.equal(spans()[0]!.attributes["messaging.system"], "babelqueue");
  }));

test("a trace_id that is not a UUID reaches a follow-up unchanged, and is warned of once where it is hashed", () => {
  const events: BabelQueueEvent[] = [];
  return withTracedClient(
    async ({ bq }) => {
      const followUps: string[] = [];
      bq.handle(URN, (_, ctx) => ctx.publish("urn:babel:mail:send", {}));
      bq.handle("urn:babel:mail:send", (_, { traceId }) => void followUps.push(traceId));
      await bq.publish(URN, {}, { traceId: "order-41" });
      for (const id of ["a", "b"]) {
        await bq.publishRaw("orders", body({ id, queue: "orders", schema_version: 1 }, "order-42"));
      }
      while (followUps.length < 3) await bq.consume({ waitMs: 0 });
      assert.deepEqual(followUps, ["order-41", "order-42", "order-42"]);
      const warnings = events.filter((event) => event.type === "warning").filter(({ code }) =>
        code === "traceIdHashed"
      );
      assert.deepEqual(warnings.map(({ message }) => /order-\d+/.exec(message)?.[0]), ["order-42"]);
    },
    NEW,
    { onEvent: (event) => void events.push(event) },
  );
});

test("publish() and wrapHandler() take the contract too", () =>
  withTracedClient(async ({ span }) => {
    const tracer = trace.getTracer("test");
    const names = { ...NEW, system: "kafka" };
    const handler = wrapHandler(tracer, ({ meta }) => meta.id, {}, names);
    const id = await publish(tracer, URN, {}, handler, { ...names, queue: "mail" });
    for (const { attributes } of [span("send mail"), span("process mail")]) {
      assert.equal(attributes["messaging.system"], "kafka");
      assert.equal(attributes["messaging.message.id"], id);
    }
    await assert.rejects(publish(tracer, " ", {}, handler, names), { code: "invalid_envelope" });
    assert.equal(span("send default").attributes["messaging.message.id"], undefined);
  }));

test("otel() refuses another contract, and a system that is not a string", () => {
  assert.throws(() => otel({ contract: "2" as never }), /'contract' to '2'.*'1\.8', '1\.9'/);
  assert.throws(() => otel({ system: 7 as never }), /'system'/);
});
