/**
 * Tests how `close()` waits for the publishes in progress (`runtime/publish/publisher.ts`).
 *
 * It waits for at most 5 s, and not at all if the broker is down or after a _forced stop_: an abort
 * of the `forceSignal` that was passed to `run()`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, ConnectionError, memory, MemoryStore } from "@bq/core";
import { BabelPublisher } from "@bq/core/edge";
import { fakeClock } from "@bq/core/testing";
import { systemClock } from "@bq/core/transport";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

for (const Client of [BabelQueue, BabelPublisher]) {
  test(`${Client.name}.close() lets a pending publish connect and run its plugins, but rejects a later publish`, async () => {
    const store = new MemoryStore();
    const client = new Client(memory({ store }));
    client.use({
      name: "slow",
      async publish({ data }, next) {
        await systemClock.sleep(0);
        if (!data.isAudit) await client.publish(URN, { isAudit: true });
        return await next();
      },
    });
    const laterErrorCode = client.publish(URN, {})
      .then(() => client.publish(URN, {}))
      .catch(({ code }) => code);
    await client.close();
    const reader = new BabelQueue(memory({ store }));
    // The queue has the first message, and the plugin's audit message.
    assert.equal((await reader.size()).ready, 2);
    assert.equal(await laterErrorCode, "closed");
    await reader.close();
  });
}

const STUCK_PUBLISHES = [
  { when: "hangs", waitMs: 5_000 },
  { when: "hangs after a forced stop", isForced: true, waitMs: 0 },
  { when: "finds the broker down", isBrokerDown: true, waitMs: 0 },
];

for (const { when, isForced, isBrokerDown, waitMs } of STUCK_PUBLISHES) {
  test(`close() waits ${waitMs} ms for a publish that ${when}`, async () => {
    const clock = fakeClock();
    const transport = memory();
    const bq = new BabelQueue(transport, { clock, onEvent() {} });
    if (isBrokerDown) transport.open = () => Promise.reject(new ConnectionError("refused"));
    else bq.use({ name: "hangs", publish: () => new Promise(() => {}) });
    if (isForced) await bq.run({ forceSignal: AbortSignal.abort() });
    const [rejectedAtMs] = await Promise.all([
      bq.publish(URN, {}).catch(() => clock.elapsed()),
      bq.close(),
      clock.advance(30_000),
    ]);
    assert.equal(rejectedAtMs, waitMs);
  });
}

for (const isBusy of [true, false]) {
  test(`a forced stop during the close() of ${isBusy ? "a busy" : "an idle"} worker rejects a pending publish immediately`, async () => {
    const clock = fakeClock();
    const force = new AbortController();
    const bq = new BabelQueue(memory(), { clock, onEvent() {} });
    bq.handle(URN, () => clock.sleep(isBusy ? 20_000 : 0));
    await bq.publish(URN, {});
    const running = bq.run({ forceSignal: force.signal });
    await clock.advance(100);
    bq.use({ name: "hangs", publish: () => new Promise(() => {}) });
    const [rejectedAtMs] = await Promise.all([
      bq.publish(URN, {}).catch(() => clock.elapsed()),
      bq.close(),
      running,
      clock.sleep(100).then(() => force.abort()),
      clock.advance(30_000),
    ]);
    // The publish starts at 100 ms, and the forced stop follows 100 ms later.
    assert.equal(rejectedAtMs, 200);
  });
}
