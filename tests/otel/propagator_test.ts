/**
 * Tests the context that a propagator gets at a publish.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type Context, context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

/** Asserts that a propagator which serves only some contexts writes the span of the publish. */
function assertCarried(setUp: () => void, serves: (given: Context) => boolean): Promise<void> {
  return withTracedClient(async ({ bq, spans }) => {
    context.disable();
    propagation.disable();
    setUp();
    propagation.setGlobalPropagator({
      fields: () => ["span"],
      extract: (given) => given,
      inject(given, headers, setter) {
        if (serves(given)) setter.set(headers, "span", trace.getSpanContext(given)!.spanId);
      },
    });
    await bq.publish(URN, {});
    const [message] = await Array.fromAsync(bq.peek("orders"));
    assert.equal(message!.headers["span"], spans()[0]!.spanContext().spanId);
  });
}

test("a propagator gets the active context, also from a manager that copies it, as Sentry's does", () => {
  const manager = new AsyncLocalStorageContextManager().enable();
  const activate = manager.with.bind(manager);
  manager.with = (given, ...call) => activate(given.setValue(Symbol(), true), ...call);
  return assertCarried(
    () => context.setGlobalContextManager(manager),
    (given) => given === context.active(),
  );
});

test("a propagator gets the span of the publish without a context manager", () =>
  assertCarried(() => {}, () => true));
