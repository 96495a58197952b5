/**
 * Tests `planSendTimers` (`features/operations/changing/timer_writers.ts`), with which an operator
 * sends timers early.
 *
 * A _timer_ is a delayed message in the companion's store. It may leave the store only after the
 * broker has confirmed the publish. Each publish of a cancelable message's id is a new _version_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import type { BabelQueue } from "@bq/core";
import { planSendTimers, searchTimers } from "@bq/core/operations";
import type { PublishOutcome, Transport } from "@bq/core/transport";
import { bodyText } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, HOUR, SECOND, start, URN, withFixture } from "./fixture.ts";

const sendAllTimers = async (bq: BabelQueue) => await (await planSendTimers(bq, "default")).apply();
const waitingIds = (bq: BabelQueue) => Array.fromAsync(searchTimers(bq, "default"), ({ id }) => id);
const remind = (bq: BabelQueue, id: string, delayMs = HOUR) =>
  bq.publish(URN, { id }, { messageId: id, delayMs, cancelable: true });

/** Wraps a transport so that each publish has the status that the message's `data.id` names. */
function withOutcomes(transport: Transport): Transport {
  return {
    ...transport,
    publish: (queue, messages, options) =>
      Promise.all(messages.map(async (message): Promise<PublishOutcome> => {
        const status = JSON.parse(bodyText(message)).data.id;
        if (status !== "confirmed") return { status, error: new Error("the queue is full") };
        return (await transport.publish(queue, [message], options))[0]!;
      })),
  };
}

test("after a partly confirmed send, a refused timer keeps waiting, and a worker sends an uncertain one", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const handledIds: unknown[] = [];
    for (const id of ["failed", "confirmed", "uncertain"]) await remind(bq, id);

    const { done } = await sendAllTimers(client({}, withOutcomes).bq);
    assert.equal(done, 1);
    assert.deepEqual((await waitingIds(bq)).sort(), ["failed", "uncertain"]);

    // The operator's lease on the uncertain timer expires after 30 s.
    await start(bq.handle(URN, ({ id }) => void handledIds.push(id)), clock);
    await clock.advance(40 * SECOND);
    assert.equal(await bq.cancel("failed"), true);
    assert.deepEqual(handledIds, ["confirmed", "uncertain"]);
  }));

test("if a newer version is sent early, the running version is not retried when it fails", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ retry: { baseMs: HOUR } });
    let runs = 0;
    bq.handle(URN, async () => {
      runs++;
      if (runs > 1) return;
      await clock.sleep(5 * SECOND);
      throw new Error("busy");
    });
    await remind(bq, "a", 0);
    await start(bq, clock);
    await clock.advance(SECOND);

    // The first version is still running, and fails at 5 s.
    const { bq: operator } = client();
    await remind(operator, "a");
    await sendAllTimers(operator);
    await clock.advance(10 * SECOND);

    assert.equal(runs, 2);
    assert.equal(seen.of("failed").length, 1);
    assert.deepEqual(await waitingIds(bq), []);
  }));
