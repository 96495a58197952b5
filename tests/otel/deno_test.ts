/**
 * Tests that `otel/plugin.ts` finds Deno's built-in OpenTelemetry provider.
 *
 * `programs/traced.ts` registers no provider. Deno exports the program's spans and metrics to a
 * collector that the test runs on loopback.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "../fixtures/bytes.ts";
import { child, test } from "../fixtures/harness.ts";

interface ExportedSpan {
  readonly traceId: string;
  readonly spanId: string;
  readonly parentSpanId?: string;
  readonly name: string;
}

test("with OTEL_DENO=true spans and metrics reach a collector without a provider in the program", async () => {
  const spans: ExportedSpan[] = [];
  const metricNames = new Set<string>();
  const server = createServer((request, response) => {
    const parts: Uint8Array[] = [];
    request.on("data", (part: Uint8Array) => parts.push(part));
    request.on("end", () => {
      const body = JSON.parse(text(Buffer.concat(parts)) || "{}");
      for (const { scopeSpans = [] } of body.resourceSpans ?? []) {
        for (const scope of scopeSpans) spans.push(...scope.spans ?? []);
      }
      for (const { scopeMetrics = [] } of body.resourceMetrics ?? []) {
        for (const { metrics = [] } of scopeMetrics) {
          for (const { name } of metrics) metricNames.add(name);
        }
      }
      response.setHeader("content-type", "application/json");
      response.end("{}");
    });
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  try {
    const { port } = server.address() as AddressInfo;
    const result = await child("deno", ["run", "-A", "tests/otel/programs/traced.ts"], {
      timeoutMs: 50_000,
      env: {
        OTEL_DENO: "true",
        OTEL_EXPORTER_OTLP_PROTOCOL: "http/json",
        OTEL_EXPORTER_OTLP_ENDPOINT: `http://127.0.0.1:${port}`,
      },
    });
    assert.equal(result.code, 0, result.stderr);

    // The `created` message succeeds on its first attempt.
    const byName = new Map(spans.map((span) => [span.name, span]));
    const sent = byName.get("publish urn:babel:orders:created");
    const handled = byName.get("process urn:babel:orders:created");
    assert.ok(sent && handled, JSON.stringify(spans));
    assert.equal(handled.traceId, sent.traceId);
    assert.equal(handled.parentSpanId, sent.spanId);
    const expectedMetrics = [
      "client.sent.messages",
      "client.consumed.messages",
      "process.duration",
      "babelqueue.in_flight",
      "babelqueue.lag",
      "babelqueue.retried",
    ];
    for (const name of expectedMetrics) {
      assert.ok(
        metricNames.has(`messaging.${name}`),
        `${name} is not among ${[...metricNames].join()}`,
      );
    }

    // The `paid` message fails once and is retried. Each attempt has its own settle span.
    const spansNamed = (name: string): ExportedSpan[] => spans.filter((span) => span.name === name);
    const attempts = spansNamed("process urn:babel:orders:paid");
    const [paid] = spansNamed("publish urn:babel:orders:paid");
    assert.deepEqual(attempts.map((span) => span.parentSpanId), [paid?.spanId, paid?.spanId]);
    const settleParentIds = spansNamed("settle orders").map((span) => span.parentSpanId);
    assert.deepEqual(
      new Set(settleParentIds),
      new Set([handled.spanId, ...attempts.map((span) => span.spanId)]),
    );
    const receives = spansNamed("receive orders").length;
    assert.ok(receives >= 2, `the first attempts and the retry have ${receives} receive spans`);
  } finally {
    server.closeAllConnections();
    await new Promise((resolve) => server.close(resolve));
  }
});
