/**
 * Transport suite tests for the _version gate_. Some brokers carry a message's schema version in
 * their native metadata. If that version is unsupported, the worker must reject the message without
 * reading its body.
 *
 * @module
 */

import type { BabelQueueOptions } from "../../../runtime/api/options.ts";
import { equal } from "./assert.ts";
import { bytes, envelope, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import type { Client, Fixture } from "./fixture.ts";

/** Not a valid envelope, so a `poison` event reveals that the worker has read the body. */
const INVALID_BODY = bytes("not json");

/** Creates a client, and publishes one message with an unsupported native schema version. */
async function setUpGatedMessage(fixture: Fixture, options: BabelQueueOptions): Promise<Client> {
  const client = fixture.createClient({ maxAttempts: 3, ...options });
  await fixture.harness.publishVersion?.(fixture.queue, INVALID_BODY, "2");
  return client;
}

export const gateTests: readonly SuiteTest[] = [
  {
    title: "a message of a version that is not supported goes to the dead-letter queue unread",
    needs: "versionGate",
    async run(fixture) {
      const client = await setUpGatedMessage(fixture, { deadLetter: true });
      const worker = fixture.startWorker(client);
      equal(
        (await client.events.waitFor("deadLettered")).reason,
        "gated",
        "the 'deadLettered' event's reason",
      );
      await worker.stop();
      equal(
        client.events.of("gated").map(({ version }) => version),
        ["2"],
        "the versions in the 'gated' events",
      );
      equal(
        client.events.of("poison").length,
        0,
        "the number of 'poison' events (the body must not be read)",
      );
      const [record] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      equal(record!.body, INVALID_BODY, "the dead letter's body");
      await fixture.expectEmpty();
    },
  },
  {
    title:
      "a message of a version that is not supported takes the broker's way without dead-lettering",
    needs: "versionGate",
    async run(fixture) {
      const client = await setUpGatedMessage(fixture, { deadLetter: false });
      const worker = fixture.startWorker(client);
      // With dead-lettering off, the message goes to the broker's own dead-letter queue (`native`),
      // is left unsettled (`leave`), or is dropped.
      switch (fixture.policy.gatedOff) {
        case "native":
          equal(
            (await client.events.waitFor("deadLettered")).reason,
            "native",
            "the 'deadLettered' event's reason",
          );
          break;
        case "leave":
          await client.events.waitFor("left");
          break;
        default:
          equal(
            (await client.events.waitFor("dropped")).reason,
            "gated",
            "the 'dropped' event's reason",
          );
      }
      await worker.stop();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "a message of the supported version passes the gate",
    needs: "versionGate",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      client.bq.handle(URN, () => {});
      await fixture.harness.publishVersion?.(fixture.queue, bytes(envelope(fixture.queue)), "1");
      const worker = fixture.startWorker(client);
      await client.events.waitFor("handled");
      await worker.stop();
      equal(client.events.of("gated").length, 0, "the number of 'gated' events");
    },
  },
  {
    title: "a delivery has a native version only where there is a gate",
    async run(fixture) {
      const { bq } = fixture.createClient();
      await bq.publish(URN, {});
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      const { schemaVersion } = delivery!;
      equal(
        fixture.features.versionGate,
        fixture.capabilities.versionGate,
        "features.versionGate (which must match capabilities.versionGate)",
      );
      if (fixture.capabilities.versionGate) {
        equal(String(schemaVersion), "1", "the delivery's schemaVersion");
      } else equal(schemaVersion, undefined, "the delivery's schemaVersion");
    },
  },
];
