/**
 * Tests which context a publish passes to the user's _propagator_, the object that writes a context
 * into headers (`inject` in `internal/util/trace_context.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { type Context, context, type ContextManager, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

/**
 * Publishes a message, and asserts that a propagator has written the publish span's id to a header.
 * The propagator writes only if `acceptsContext` returns true.
 */
function assertPropagatesSpan(
  { manager, acceptsContext }: {
    manager?: ContextManager;
    acceptsContext: (given: Context) => boolean;
  },
): Promise<void> {
  return withTracedClient(async ({ bq, spans }) => {
    context.disable();
    propagation.disable();
    if (manager) context.setGlobalContextManager(manager);
    propagation.setGlobalPropagator({
      fields: () => ["span"],
      extract: (given) => given,
      inject(given, headers, setter) {
        if (acceptsContext(given)) setter.set(headers, "span", trace.getSpanContext(given)!.spanId);
      },
    });
    await bq.publish(URN, {});
    const [message] = await Array.fromAsync(bq.peek("orders"));
    assert.equal(message!.headers["span"], spans()[0]!.spanContext().spanId);
  });
}

test("a propagator gets the active context even if the context manager activates a copy, as Sentry's does", () => {
  const manager = new AsyncLocalStorageContextManager().enable();
  const activate = manager.with.bind(manager);
  manager.with = (given, ...call) => activate(given.setValue(Symbol(), true), ...call);
  return assertPropagatesSpan({ manager, acceptsContext: (given) => given === context.active() });
});

test("a propagator gets the publish span even if no context manager is registered", () =>
  assertPropagatesSpan({ acceptsContext: () => true }));
