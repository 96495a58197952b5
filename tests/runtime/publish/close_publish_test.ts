/**
 * A close lets the publishes that were already called finish.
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
  test(`${Client.name}.close() lets a publish connect and pass its plugins, and refuses a later one`, async () => {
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
    const later = client.publish(URN, {}).then(() => client.publish(URN, {})).catch(({ code }) =>
      code
    );
    await client.close();
    const reader = new BabelQueue(memory({ store }));
    assert.deepEqual({ ready: (await reader.size()).ready, later: await later }, {
      ready: 2,
      later: "closed",
    });
    await reader.close();
  });
}

for (
  const [when, wantedMs] of [["hangs", 5_000], ["hangs after a forced stop", 0], [
    "finds the broker down",
    0,
  ]] as const
) {
  test(`close() waits ${wantedMs} ms for a publish that ${when}`, async () => {
    const [clock, transport] = [fakeClock(), memory()];
    const bq = new BabelQueue(transport, { clock, onEvent() {} });
    if (when.startsWith("hangs")) bq.use({ name: "hangs", publish: () => new Promise(() => {}) });
    else transport.open = () => Promise.reject(new ConnectionError("refused"));
    if (when.endsWith("stop")) await bq.run({ forceSignal: AbortSignal.abort() });
    const [endedAtMs] = await Promise.all([
      bq.publish(URN, {}).catch(() => clock.elapsed()),
      bq.close(),
      clock.advance(30_000),
    ]);
    assert.equal(endedAtMs, wantedMs);
  });
}

for (const isBusy of [true, false]) {
  test(`a forced stop during the close() of ${isBusy ? "a busy" : "an idle"} worker ends a publish at once`, async () => {
    const [clock, force] = [fakeClock(), new AbortController()];
    const bq = new BabelQueue(memory(), { clock, onEvent() {} });
    bq.handle(URN, () => clock.sleep(isBusy ? 20_000 : 0));
    await bq.publish(URN, {});
    const running = bq.run({ forceSignal: force.signal });
    await clock.advance(100);
    bq.use({ name: "hangs", publish: () => new Promise(() => {}) });
    const [endedAtMs] = await Promise.all([
      bq.publish(URN, {}).catch(() => clock.elapsed()),
      bq.close(),
      running,
      clock.sleep(100).then(() => force.abort()),
      clock.advance(30_000),
    ]);
    assert.equal(endedAtMs, 200);
  });
}
