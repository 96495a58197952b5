/**
 * Transport suite tests for each `onUnknownUrn` setting, which decides what happens to a valid
 * message whose URN (its message type) has no handler.
 *
 * @module
 */

import { equal } from "./assert.ts";
import { text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";

export const unknownUrnTests: readonly SuiteTest[] = [
  {
    title: "an unknown URN under 'fail' is tried again, then dead-lettered",
    async run(fixture) {
      const maxAttempts = 2;
      const client = fixture.createClient({ deadLetter: true, maxAttempts });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      equal(
        (await client.events.waitFor("deadLettered")).reason,
        "unknown_urn",
        "the 'deadLettered' event's reason",
      );
      await worker.stop();
      equal(client.events.of("unknown_urn").length, maxAttempts, "the number of deliveries");
      const [record] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      const { attempts, dead_letter } = JSON.parse(text(record!.body));
      equal(attempts, maxAttempts, "the dead letter's attempts field");
      equal(dead_letter.attempts, maxAttempts, "dead_letter.attempts");
      equal(dead_letter.reason, "unknown_urn", "dead_letter.reason");
      equal(dead_letter.exception, "UnknownUrnError", "dead_letter.exception");
      await fixture.expectEmpty();
    },
  },
  {
    title: "an unknown URN under 'delete' is dropped with an event",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true, onUnknownUrn: "delete" });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      equal(
        (await client.events.waitFor("dropped")).reason,
        "unknown_urn",
        "the 'dropped' event's reason",
      );
      await worker.stop();
      await fixture.expectEmpty();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "an unknown URN under 'release' is handled by the worker that knows it",
    async run(fixture) {
      const clientWithoutHandler = fixture.createClient({
        deadLetter: true,
        maxAttempts: 100,
        onUnknownUrn: "release",
        unknownUrnReleaseDelayMs: 200,
      });
      const id = await clientWithoutHandler.bq.publish(URN, { n: 1 });
      const firstWorker = fixture.startWorker(clientWithoutHandler);
      await clientWithoutHandler.events.waitFor("unknown_urn");
      await firstWorker.stop();
      const clientWithHandler = fixture.createClient({ deadLetter: true, maxAttempts: 100 });
      const idAndAttemptsPairs: [string, number][] = [];
      clientWithHandler.bq.handle(URN, (_, ctx) => {
        idAndAttemptsPairs.push([ctx.messageId, ctx.envelope.attempts]);
      });
      const secondWorker = fixture.startWorker(clientWithHandler);
      await clientWithHandler.events.waitFor("handled");
      await secondWorker.stop();
      equal(
        idAndAttemptsPairs.map(([messageId]) => messageId),
        [id],
        "the ids of the handled messages",
      );
      // Unless releases are `unbounded`, each one uses an attempt, as a failure does.
      if (fixture.policy.release === "unbounded") {
        equal(
          idAndAttemptsPairs[0]![1],
          0,
          "ctx.envelope.attempts (which a release must not increase)",
        );
      }
      await fixture.expectEmpty();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "an unknown URN under 'dead_letter' is dead-lettered at once, uncounted",
    async run(fixture) {
      const client = fixture.createClient({ onUnknownUrn: "dead_letter" });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await client.events.waitFor("deadLettered");
      await worker.stop();
      const [record] = await fixture.receiveAndAck(fixture.deadLetterQueue, 1);
      const { attempts, dead_letter } = JSON.parse(text(record!.body));
      equal(attempts, 0, "the dead letter's attempts field");
      equal(dead_letter.attempts, 0, "dead_letter.attempts");
      equal(dead_letter.reason, "unknown_urn", "dead_letter.reason");
      equal(dead_letter.error, null, "dead_letter.error");
      equal(dead_letter.exception, null, "dead_letter.exception");
      await fixture.expectEmpty();
    },
  },
  {
    title: "an unknown URN under 'dead_letter' is dropped where dead-lettering is opted out",
    async run(fixture) {
      const client = fixture.createClient({
        onUnknownUrn: "dead_letter",
        deadLetter: { queue: null },
      });
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      equal(
        (await client.events.waitFor("dropped")).reason,
        "unknown_urn",
        "the 'dropped' event's reason",
      );
      await worker.stop();
      await fixture.expectEmpty();
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  },
  {
    title: "a URN that is the name of an object's member is a URN like any other",
    async run(fixture) {
      const client = fixture.createClient({ onUnknownUrn: "delete", deadLetter: true });
      const names = ["constructor", "__proto__", "toString"];
      for (const name of names) await client.bq.publish(name, {});
      const worker = fixture.startWorker(client);
      await client.events.waitFor(() => client.events.of("dropped").length === names.length);
      await worker.stop();
      const unknownUrns = client.events.of("unknown_urn").map(({ urn }) => urn);
      equal(unknownUrns.sort(), names.sort(), "the unknown URNs");
    },
  },
];
