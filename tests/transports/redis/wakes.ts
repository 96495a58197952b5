/**
 * Checks that an idle worker of the `legacy` layout blocks in `BLMOVE`, and that a publish wakes
 * it. The Valkey, cluster and Sentinel tests share this check.
 *
 * @module
 */

import assert from "node:assert/strict";
import { redis, type RedisOptions } from "@bq/redis";
import { RespClient } from "../../fixtures/brokers/mod.ts";
import { bytes, latinText } from "../../fixtures/bytes.ts";
import { eventually } from "../../fixtures/harness.ts";
import { freshQueue, QueueFixture } from "../../fixtures/queue_fixture.ts";

async function hasBlockedClient(port: number): Promise<boolean> {
  const server = await RespClient.connect(port);
  return / flags=b .* cmd=blmove /.test(
    await server.text("CLIENT", "LIST").finally(() => server.close()),
  );
}

/** Asserts that `receive()` blocks on one of `ports`, and then gets two new messages in order. */
export function assertWakes(ports: readonly number[], options: RedisOptions): Promise<void> {
  return new QueueFixture(`{${freshQueue()}}`).run(async (fixture) => {
    const transport = await fixture.opened(redis(options));
    const waiting = (await fixture.subscribe(transport)).receive(2, 600_000);
    await eventually(async () => (await Promise.all(ports.map(hasBlockedClient))).includes(true));
    await transport.publish(fixture.queue, [{ body: bytes("a") }, { body: bytes("b") }]);
    assert.deepEqual((await waiting).map(({ body }) => latinText(body)), ["a", "b"]);
  });
}
