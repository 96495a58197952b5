/**
 * Transport suite tests for _poison_ messages, whose bodies are not valid envelopes. They must
 * never reach a handler. Their _route_ is what happens to them instead, such as being dead-lettered
 * or dropped. It depends on the client's options and the transport's policy.
 *
 * @module
 */

import type { OffRoute } from "../../../transports/kit/policy.ts";
import { inject } from "../inject.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Client, eventually, type Fixture } from "./fixture.ts";
import type { BabelQueueOptions } from "../../../runtime/api/options.ts";

/** The number of deliveries that a poison message gets if its route is `retry`. */
const MAX_ATTEMPTS = 2;

/** Returns invalid bodies. Those that are JSON objects keep their shape in a dead letter. */
function poisonBodies(fixture: Fixture): Uint8Array[] {
  const validBody = envelope(fixture.queue);
  const bodies = [
    "not json",
    "[1,2]",
    '{"x":1}',
    '{"x" : 1, "dead_letter":{}}',
    validBody.slice(0, -1),
    // `attempts` must be written as an integer, and a number in `data` must be a finite double.
    validBody.replace('"attempts":0', '"attempts":1.0'),
    validBody.replace('"attempts":0', '"attempts":"0"'),
    validBody.replace('"data":{}', '"data":{"n":1e400}'),
    validBody.replace('"data":{}', '"data":[]'),
    validBody.replace(URN, " "),
    envelope(fixture.queue, { version: 2 }),
  ].map(bytes);
  // Braces around bytes that are not valid UTF-8.
  if (fixture.features.binaryBodies) bodies.push(Uint8Array.of(0x7b, 0xff, 0x00, 0x7d));
  return bodies;
}

/**
 * Returns the expected route. `onUnknownUrn: "delete"` takes precedence if the policy allows it,
 * then dead-lettering, and then the policy's route for when dead-lettering is off (`poison.off`).
 * Contract: C152–C154.
 */
function expectedRoute(fixture: Fixture, options: BabelQueueOptions): OffRoute {
  const { poison } = fixture.policy;
  if (options.onUnknownUrn === "delete" && poison.deletable) return "drop";
  if (options.deadLetter) return "deadLetter";
  return poison.off === "retry" && fixture.policy.retry === "impossible" ? "drop" : poison.off;
}

async function expectDeadLetters(fixture: Fixture, bodies: readonly Uint8Array[]): Promise<void> {
  const unmatchedBodies = new Map(bodies.map((body) => [toStoredText(body), body]));
  for (const { body } of await fixture.receiveAndAck(fixture.deadLetterQueue, bodies.length)) {
    const record = text(body);
    const { raw, raw_encoding, dead_letter } = JSON.parse(record);
    equal(dead_letter.reason, "poison", "dead_letter.reason");
    equal(dead_letter.original_queue, fixture.queue, "dead_letter.original_queue");
    equal(
      raw_encoding === undefined || raw_encoding === "base64",
      true,
      "the condition \"raw_encoding is absent or 'base64'\"",
    );
    // A dead letter either wraps the body in `raw`, or is the body with `dead_letter` appended.
    const content = raw ?? record.slice(0, record.lastIndexOf(',"dead_letter":')) + "}";
    check(
      unmatchedBodies.delete(content),
      `each dead letter contains a published body, with no duplicates, but got ${record}`,
    );
  }
}

/** Returns a body as a dead letter stores it: as text, or as base64 if it is not valid UTF-8. */
function toStoredText(body: Uint8Array): string {
  const decoded = text(body);
  return decoded.includes("\ufffd") ? btoa(String.fromCharCode(...body)) : decoded;
}

/** Returns true if the client's events show that `count` messages have completed the route. */
function hasSettledAll({ events: seen }: Client, route: OffRoute, count: number): boolean {
  switch (route) {
    case "deadLetter":
      return seen.of("deadLettered").filter(({ reason }) => reason === "poison").length >= count;
    case "native":
      return seen.of("deadLettered").filter(({ reason }) => reason === "native").length >= count;
    case "leave":
      return seen.of("left").length >= count;
    case "drop":
    case "retry":
      return seen.of("dropped").filter(({ reason }) => reason === "poison").length >= count;
  }
}

function poisonTest(title: string, options: BabelQueueOptions): SuiteTest {
  return {
    title,
    async run(fixture) {
      const route = expectedRoute(fixture, options);
      const client = fixture.createClient({ maxAttempts: MAX_ATTEMPTS, ...options });
      let handledCount = 0;
      client.bq.handle(URN, () => {
        handledCount++;
      });
      const bodies = poisonBodies(fixture);
      for (const body of bodies) await inject(client.bq, fixture.queue, body);
      await client.bq.publish(URN, {});
      const worker = fixture.startWorker(client);
      await eventually(
        `every poison message takes the '${route}' route and the valid message is handled`,
        () => hasSettledAll(client, route, bodies.length) && handledCount > 0,
      );
      await worker.stop();
      equal(handledCount, 1, "the number of messages that reached the handler");
      equal(client.events.of("unknown_urn").length, 0, "the number of unknown URNs");
      const attempts = route === "retry" ? MAX_ATTEMPTS : 1;
      if (route !== "leave") {
        equal(
          client.events.of("poison").length,
          attempts * bodies.length,
          "the number of 'poison' events",
        );
        await fixture.expectEmpty();
      }
      if (route === "deadLetter") await expectDeadLetters(fixture, bodies);
      await fixture.expectEmpty(fixture.deadLetterQueue);
    },
  };
}

export const poisonTests: readonly SuiteTest[] = [
  poisonTest("poison is kept whole in a record", { deadLetter: true }),
  poisonTest("poison without dead-lettering takes the broker's own way", { deadLetter: false }),
  poisonTest("poison is dropped where unknown URNs are deleted, if the broker lets go of it", {
    deadLetter: true,
    onUnknownUrn: "delete",
  }),
  poisonTest("poison is never released", { deadLetter: true, onUnknownUrn: "release" }),
];
