/**
 * Tests the public types of `BabelQueue` (`runtime/babel_queue.ts` and `runtime/api/`).
 *
 * The `check…` functions are never called. They are for `deno check`, which fails if a type is
 * wrong or an expected error is missing. A schema's _input_ is the data that is published, and its
 * _output_ is the data that the handler receives.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  type BatchHandler,
  defineMessage,
  type HandleOptions,
  type Handler,
  type HandlerContext,
  memory,
  type MessageDefinition,
  type Middleware,
  type PublishItem,
} from "@bq/core";
import type { JsonObject } from "@bq/core/codec";
import type { StandardSchema } from "@bq/core/types";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";
import { URN } from "../../fixtures/client.ts";

type Same<A, B> = (<T>() => T extends A ? 1 : 2) extends (<T>() => T extends B ? 1 : 2) ? true
  : false;
function assertSameType<A, B>(_same: Same<A, B>): void {}

const Order = defineMessage(
  URN,
  z.object({ id: z.string().transform(Number), currency: z.string().default("EUR") }),
);

/** Checks the types of payloads, options, the context, middleware and events. */
async function checkClientTypes(bq: BabelQueue): Promise<void> {
  bq.handle(Order, (order, ctx) => {
    assertSameType<typeof order, { id: number; currency: string }>(true);
    assertSameType<typeof ctx, HandlerContext>(true);
    // @ts-expect-error: the schema's output has no such member
    order.total;
    void ctx.publish(Order, { id: "7" });
    // @ts-expect-error: the input is a string, and only the output is a number
    void ctx.publish(Order, { id: 7 });
    // @ts-expect-error: the context cannot be changed
    ctx.attempt = 5;
    // @ts-expect-error: received headers cannot be changed
    ctx.headers.tenant = "7";
  });
  const effect: Promise<number | undefined> = ({} as HandlerContext).effect(() => 7);
  void effect;

  bq.handle(URN, (data) => {
    assertSameType<typeof data, JsonObject>(true);
  });
  // @ts-expect-error: the handler's parameter does not match the schema's output
  bq.handle(Order, (order: { id: string }) => order);
  // @ts-expect-error: an unknown option
  bq.handle(Order, () => {}, { retries: 5 });

  await bq.publish(Order, { id: "7" });
  await bq.publish(Order, { id: "7", currency: "USD" }, { delayMs: 5, headers: { a: "1" } });
  // @ts-expect-error: the input is missing `id`
  await bq.publish(Order, { currency: "USD" });
  // @ts-expect-error: the output's type is not the input's
  await bq.publish(Order, { id: 7 });
  // @ts-expect-error: the data does not widen the schema's input
  await bq.publish(Order, { id: "7", currency: 5 });
  await bq.publish(URN, { anything: [1n, null, { deep: true }] });
  // @ts-expect-error: data is an object
  await bq.publish(URN, "text");
  // @ts-expect-error: an unknown option
  await bq.publish(URN, {}, { delay: 5 });
  // @ts-expect-error: header values must be strings
  await bq.publish(URN, {}, { headers: { tenant: 7 } });

  const ids: string[] = await bq.publishMany([{ message: Order, data: { id: "7" } }]);
  void ids;
  // @ts-expect-error: the input is missing `id`
  await bq.publishMany([{ message: Order, data: {} }]);
  const item: PublishItem<{ id: string }> = { message: URN, data: { id: "7" } };
  void item;

  // @ts-expect-error: the strategy is spelled `dead_letter`
  new BabelQueue(memory(), { onUnknownUrn: "deadLetter" });
  // @ts-expect-error: a queue's concurrency cannot be a string
  await bq.run({ queues: { shop: "8" } });
  const { handled }: { readonly handled: number } = await bq.consume();
  void handled;

  const timing: Middleware = async (ctx, next) => {
    assertSameType<typeof ctx, HandlerContext>(true);
    const nothing: void = await next();
    return nothing;
  };
  bq.use(timing);
  const shared: Handler<{ id: number }> = ({ id }) => id;
  bq.handle(Order, shared);
  bq.handle(URN, shared as Handler<never> as Handler);

  const transforms: StandardSchema<{ id: string }, { id: number }> = z.object({
    id: z.string().transform(Number),
  });
  defineMessage(URN, transforms);

  for await (const event of bq.events()) {
    if (event.type === "failed") {
      assertSameType<typeof event.error, unknown>(true);
      assertSameType<typeof event.attempt, number>(true);
      // @ts-expect-error: a `failed` event has no `reason`
      event.reason;
    }
    if (event.type === "dropped") {
      assertSameType<typeof event.reason, "failed" | "unknown_urn" | "poison" | "gated">(true);
    }
  }
}

/** Checks that `handle` and `handleBatch` accept generic and untyped URNs and definitions. */
function checkHandlerRegistration<
  Urn extends string,
  Input,
  Output,
  Subtype extends MessageDefinition<Input, Output>,
>(
  bq: BabelQueue,
  urn: Urn,
  definition: MessageDefinition<Input, Output>,
  subtype: Subtype,
  handler: Handler<Output>,
  batch: BatchHandler<Output>,
  untyped: ReturnType<typeof JSON.parse>,
): void {
  bq.handle(urn, (data) => assertSameType<typeof data, JsonObject>(true));
  bq.handleBatch(
    urn,
    ([item]) => assertSameType<NonNullable<typeof item>["data"], JsonObject>(true),
  );
  bq.handleBatch(Order, ([item]) => item!.data.id.toFixed());
  bq.handle(definition, handler).handle(subtype, handler).handleBatch(subtype, batch);
  bq.handle(subtype, (data, ctx) => handler(data, ctx)).handleBatch(
    subtype,
    (items) => items.length,
  );
  bq.handle<Input, Output>(definition, handler).handleBatch<Input, Output>(definition, batch);
  bq.handle(untyped, (data) => data.id).handle(untyped, (order: { id: number }) => order.id);
  bq.handle({ urn, schema: untyped }, (order: { id: number }) => order.id);
  bq.handle(URN, (data: object) => data).handle(URN, (data: unknown) => data);
  const byUrn: (urn: string, handler: Handler) => BabelQueue = bq.handle.bind(bq);
  void byUrn;
  // @ts-expect-error: nothing checks the data of a plain URN
  bq.handle(URN, (order: { id: number }) => order.id);
  bq.handle(
    Order,
    // @ts-expect-error: the error is reported at the handler, not at the definition
    (order: { id: string }) => order.id,
  );
  bq.handleBatch(
    Order,
    // @ts-expect-error: the same for a batch
    (items: readonly { data: { id: string } }[]) => items.length,
  );
}

/** Checks that `data` can be narrowed and spread, and is inferred through a generic wrapper. */
function checkDataInference<Urn extends string>(
  bq: BabelQueue,
  urn: Urn,
  either: MessageDefinition<{ kind: "a"; a: number } | { kind: "b"; b: string }>,
  timed: <Data>(handler: Handler<Data>) => Handler<Data>,
): void {
  bq.handle(either, (data) => data.kind === "a" ? data.a.toFixed() : { ...data }.b.trim());
  bq.handle(either, ({ kind, ...rest }) => [kind, rest]);
  bq.handleBatch(either, (items) => {
    for (const { data } of items) if (data.kind === "a") data.a.toFixed();
    for (const item of items) if (item.data.kind === "b") ({ ...item.data }).b.trim();
  });
  bq.handle(Order, timed((order) => order.id.toFixed()));
  bq.handle(either, timed((data) => data.kind === "a" && data.a.toFixed()));
  bq.handle(URN, timed((data) => data.anything));
  bq.handle(urn, timed((data) => data.anything));
  bq.handle(JSON.parse("null"), timed((data) => data.anything));
  bq.handleBatch(URN, (items) => items.map(({ data }) => data.anything));
}

/** A class may override a method with one signature for a URN, and one for a definition. */
class Overriding extends BabelQueue {
  override handle(urn: string, handler: Handler, options?: HandleOptions): this;
  override handle<Input, Output>(
    message: MessageDefinition<Input, Output>,
    handler: Handler<Output>,
    options?: HandleOptions,
  ): this;
  override handle(message: unknown, handler: Handler<never>, options?: HandleOptions): this {
    return super.handle(message as string, handler as Handler, options);
  }
}

test("a subclass that overrides handle() registers a handler, which gets the schema's output", async () => {
  const bq = new Overriding(memory());
  const seen: number[] = [];
  bq.handle(Order, (order) => void seen.push(order.id));
  await bq.publish(Order, { id: "7" });
  await bq.consume();
  await bq.close();
  assert.deepEqual(seen, [7]);
});

test("the types of published and handled data follow from the URN or definition", () => {
  // `deno check` does the real work. These assertions only keep the functions in use.
  assert.equal(typeof checkClientTypes, "function");
  assert.equal(typeof checkHandlerRegistration, "function");
  assert.equal(typeof checkDataInference, "function");
});
