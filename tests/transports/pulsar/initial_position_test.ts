/**
 * Tests where a new subscription starts on Pulsar 3 (`transports/pulsar/clients/initial_position.ts`).
 *
 * The tests' broker is Pulsar 4. A proxy hides `subscriptionInitialPosition` from it, which Pulsar 3
 * ignores, and rewrites the version that it reports.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { pulsar } from "@bq/pulsar";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, withFixture } from "./fixture.ts";

const ignore = await absentPulsar();
const broker = brokerOfFile(ignore, () => startPulsar());

/** Starts the proxy. `creations` lists the requests that have created a subscription through it. */
async function startProxy(
  fixture: Fixture,
  majorVersion: number,
): Promise<{ url: string; creations: string[] }> {
  const sockets: Socket[] = [];
  const creations: string[] = [];
  const forward = (from: Socket, to: Socket): void => {
    sockets.push(from);
    from.on("error", () => {}).on("close", () => to.end()).on("data", (chunk: Buffer) => {
      let text = chunk.toString("latin1");
      creations.push(...text.match(/^PUT \S+\/subscription\/[^/ ]+ /) ?? []);
      if (majorVersion < 4) {
        text = text.replace("subscriptionInitialPosition=", "aParameterThatIsNotKnownYet=")
          .replace(/(^|\r\n\r\n)4(\.\d+\.\d+)$/, `$1${majorVersion}$2`);
      }
      to.write(Buffer.from(text, "latin1"));
    });
  };
  const proxy = createServer((client) => {
    const server = connect(Number(new URL(broker().url).port), "127.0.0.1");
    forward(client, server);
    forward(server, client);
  });
  await new Promise<void>((resolve) => proxy.listen(0, "127.0.0.1", resolve));
  fixture.onClose(async () => {
    for (const socket of sockets) socket.destroy();
    await new Promise((resolve) => proxy.close(resolve));
  });
  return { url: `ws://127.0.0.1:${(proxy.address() as AddressInfo).port}`, creations };
}

const WORKERS = [
  { version: 3, initialPosition: "earliest", handled: 1, created: 1 },
  { version: 3, initialPosition: "latest", handled: 0, created: 0 },
  { version: 4, initialPosition: "earliest", handled: 1, created: 0 },
] as const;

for (const { version, initialPosition, handled, created } of WORKERS) {
  test(
    `on Pulsar ${version}, a first worker with '${initialPosition}' ${
      handled ? "handles" : "skips"
    } the backlog, and ${
      created ? "creates its" : "creates no"
    } subscription through the admin API`,
    () =>
      withFixture(broker().url, async (fixture) => {
        // Another service's subscription keeps the message, so the publisher creates none.
        await fixture.createSubscription("audit");
        await fixture.client().bq.publish(SAMPLE_URN, {});
        const { url, creations } = await startProxy(fixture, version);
        const { bq } = fixture.clientOn(pulsar(url, { initialPosition }), {});

        const result = await bq.handle(SAMPLE_URN, () => {})
          .consume({ maxMessages: 1, waitMs: handled ? 30_000 : 500 });
        await bq.close();

        assert.deepEqual({ handled: result.handled, created: creations.length }, {
          handled,
          created,
        });
      }),
    { ignore },
  );
}
