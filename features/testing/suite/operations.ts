/**
 * Transport suite tests for the optional features that operator tools use: `peek` cursors,
 * `queues`, `remove` and `diagnose`. A test passes if the transport does not have the feature.
 *
 * @module
 */

import type { Peeked, PeekOptions, Transport } from "../../../transports/kit/transport.ts";
import { check, equal } from "./assert.ts";
import { bytes, envelope, text } from "./bodies.ts";
import { eventually, type Fixture } from "./fixture.ts";
import type { SuiteTest } from "./test_function.ts";

function peek(transport: Transport, queue: string, options?: PeekOptions): Promise<Peeked[]> {
  return Array.fromAsync(transport.peek!(queue, options));
}

function toTexts(messages: readonly { readonly body: Uint8Array }[]): string[] {
  return messages.map(({ body }) => text(body));
}

/** Publishes the bodies, with one key if keys are supported, and waits until `peek` returns all. */
async function publishAndPeek(
  fixture: Fixture,
  transport: Transport,
  bodies: readonly string[],
): Promise<Peeked[]> {
  const keyOption = fixture.capabilities.keys ? { key: "shop-7" } : {};
  await transport.publish(
    fixture.queue,
    bodies.map((body) => ({ body: bytes(body), ...keyOption })),
  );
  let peeked: Peeked[] = [];
  await eventually(`peek() returns ${bodies.length} messages`, async () => {
    peeked = await peek(transport, fixture.queue, { max: Infinity });
    return peeked.length === bodies.length;
  });
  return peeked;
}

function createEnvelopes(fixture: Fixture, count: number): string[] {
  return Array.from({ length: count }, () => envelope(fixture.queue));
}

/** Returns the queue names, or undefined if the transport or the broker does not allow listing. */
async function listQueues(transport: Transport): Promise<string[] | undefined> {
  try {
    return transport.queues && await Array.fromAsync(transport.queues());
  } catch (error) {
    if (Object(error).code === "unsupported") return undefined;
    throw error;
  }
}

export const operationsTests: readonly SuiteTest[] = [
  {
    title: "peek() continues behind a cursor, and shows the key and the id, where they are offered",
    async run(fixture) {
      if (!fixture.capabilities.peek) return;
      const transport = await fixture.openTransport();
      const peeked = await publishAndPeek(fixture, transport, createEnvelopes(fixture, 4));
      for (const { key } of peeked.filter(({ key }) => key != null)) {
        equal(typeof key === "string" ? key : text(key!), "shop-7", "a peeked message's key");
      }
      const ids = peeked.flatMap(({ id }) => id ?? []);
      equal(new Set(ids).size, ids.length, "the number of distinct ids that peek() returned");
      if (peeked[0]!.cursor === undefined) return;
      for (const readCount of [2, 4]) {
        const afterCursor = await peek(transport, fixture.queue, {
          after: peeked[readCount - 1]!.cursor!,
        });
        equal(
          toTexts(afterCursor).sort(),
          toTexts(peeked.slice(readCount)).sort(),
          `the bodies that peek() returned when resuming after message ${readCount}`,
        );
      }
      const cursorError = await peek(transport, fixture.queue, { after: "no cursor" }).catch(
        (error) => error,
      );
      equal(cursorError.code, "invalid_option", "peek()'s error code for an invalid cursor");
    },
  },
  {
    title: "queues() names a queue once, and looking creates none, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      if (await listQueues(transport) === undefined) return;
      const { queue } = fixture;
      const missingQueue = `${queue}-absent`;
      // Inspecting a missing queue may fail, but must not create the queue.
      await transport.size?.(missingQueue).catch(() => {});
      if (fixture.capabilities.peek) await peek(transport, missingQueue).catch(() => {});
      await transport.diagnose?.({
        queues: [{ queue: missingQueue, deadLetterQueue: `${missingQueue}.dlq` }],
        maxAttempts: 3,
      });
      await transport.publish(queue, [{ body: bytes(envelope(queue)) }]);
      let names: string[] = [];
      await eventually("queues() lists the queue", async () => {
        names = (await listQueues(transport))!;
        return names.includes(queue);
      });
      const namesWithPrefix = names.filter((name) =>
        name.startsWith(queue) && name !== fixture.deadLetterQueue
      );
      equal(
        namesWithPrefix,
        [queue],
        "the queues() entries that start with the test queue's name",
      );
    },
  },
  {
    title: "remove() takes the given messages and leaves the others in order, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      if (transport.remove === undefined) return;
      const [twin, second, fourth, fifth] = createEnvelopes(fixture, 4) as [
        string,
        string,
        string,
        string,
      ];
      // `twin` is published twice, so `remove` must tell two identical bodies apart.
      const peeked = await publishAndPeek(fixture, transport, [twin, second, twin, fourth, fifth]);
      equal(
        await transport.remove(fixture.queue, [peeked[4]!]),
        [true],
        "the result of remove() for a waiting message",
      );
      equal(
        await transport.remove(fixture.queue, [peeked[2]!, peeked[4]!]),
        [true, false],
        "the result of remove() for a waiting message and an already removed message",
      );
      equal(
        await transport.remove(fixture.queue, [peeked[2]!]),
        [false],
        "the result of remove() for an already removed message whose duplicate is still queued",
      );
      equal(
        toTexts(await peek(transport, fixture.queue)),
        [twin, second, fourth],
        "the bodies that peek() returned after remove()",
      );
      const receivedBodies = toTexts(await fixture.receiveAndAck(fixture.queue, 3));
      equal(
        receivedBodies.sort(),
        [twin, second, fourth].sort(),
        "the bodies received after remove()",
      );
      equal(
        await transport.remove(fixture.queue, [peeked[0]!]),
        [false],
        "the result of remove() for an acknowledged message",
      );
    },
  },
  {
    title: "a peek misses no message while remove() takes others, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      if (transport.remove === undefined) return;
      const allBodies = toTexts(
        await publishAndPeek(fixture, transport, createEnvelopes(fixture, 120)),
      );
      const peekedBodies: string[] = [];
      for await (const message of transport.peek!(fixture.queue, { max: Infinity })) {
        peekedBodies.push(text(message.body));
        // Keep every third message, and remove the others while the peek is in progress.
        if (peekedBodies.length % 3 === 1) continue;
        equal(
          await transport.remove(fixture.queue, [message]),
          [true],
          "the result of remove() during a peek()",
        );
      }
      equal(
        peekedBodies,
        allBodies,
        "the bodies that peek() returned while messages were being removed",
      );
      const keptBodies = allBodies.filter((_, index) => index % 3 === 0);
      equal(
        toTexts(await peek(transport, fixture.queue)),
        keptBodies,
        "the bodies that peek() returned after remove()",
      );
    },
  },
  {
    title: "diagnose() gives a cure for each fault and takes no message, where it is offered",
    async run(fixture) {
      const transport = await fixture.openTransport();
      if (transport.diagnose === undefined) return;
      const { queue, deadLetterQueue } = fixture;
      const body = envelope(queue);
      await transport.publish(queue, [{ body: bytes(body) }]);
      const findings = await transport.diagnose({
        queues: [{ queue, deadLetterQueue }],
        maxAttempts: 3,
      });
      check(
        findings.length > 0,
        "diagnose() returns at least one finding, even if every check passes",
      );
      // A finding is the result of one check. Its `cure` tells the operator how to fix the problem.
      for (const { level, check: name, message, cure } of findings) {
        check(name !== "" && message !== "", "each finding has a non-empty 'check' and 'message'");
        check(
          level === "ok" || Boolean(cure),
          `the finding '${message}' has a 'cure', because its level is not 'ok'`,
        );
      }
      equal(
        toTexts(await fixture.receiveAndAck(queue, 1)),
        [body],
        "the bodies received after diagnose()",
      );
    },
  },
];
