/**
 * Timers that an operator sends early leave the store only when the broker has confirmed them.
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

const sendAll = async (bq: BabelQueue) => await (await planSendTimers(bq, "default")).apply();
const waiting = (bq: BabelQueue) => Array.fromAsync(searchTimers(bq, "default"), ({ id }) => id);
const remind = (bq: BabelQueue, id: string, delayMs = HOUR) =>
  bq.publish(URN, { id }, { messageId: id, delayMs, cancelable: true });

/** Gives each message the outcome that its id names. */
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

test("of a partly confirmed batch, a refused timer keeps its time, and workers send an uncertain one", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const [{ bq }, ran] = [client(), [] as unknown[]];
    for (const id of ["failed", "confirmed", "uncertain"]) await remind(bq, id);
    const { done } = await sendAll(client({}, withOutcomes).bq);
    assert.deepEqual({ done, waiting: (await waiting(bq)).sort() }, {
      done: 1,
      waiting: ["failed", "uncertain"],
    });
    await start(bq.handle(URN, ({ id }) => void ran.push(id)), clock);
    await clock.advance(40 * SECOND);
    assert.deepEqual({ ran, cancelled: await bq.cancel("failed") }, {
      ran: ["confirmed", "uncertain"],
      cancelled: true,
    });
  }));

test("a version that is sent early outdates the retry of the one that still runs", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq, seen } = client({ retry: { baseMs: HOUR } });
    let runs = 0;
    bq.handle(URN, async () => {
      if (++runs > 1) return;
      await clock.sleep(5 * SECOND);
      throw new Error("busy");
    });
    await remind(bq, "a", 0);
    await start(bq, clock);
    await clock.advance(SECOND);
    const { bq: operator } = client();
    await remind(operator, "a");
    await sendAll(operator);
    await clock.advance(10 * SECOND);
    assert.deepEqual({ runs, failures: seen.of("failed").length, waiting: await waiting(bq) }, {
      runs: 2,
      failures: 1,
      waiting: [],
    });
  }));
