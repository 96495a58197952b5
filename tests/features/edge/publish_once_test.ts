/**
 * Tests `publishOnce` (`features/edge/publish_once.ts`), which publishes one message without a
 * client and then closes the transport.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { defineMessage, memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { type Outgoing, publishOnlyTransport, uncertainOutcome } from "@bq/core/transport";
import { z } from "zod";
import { text } from "../../fixtures/bytes.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const { name, capabilities, policy } = memory();
const TRANSPORT_FACTS = { name, capabilities, policy, subpath: "@bq/test/http" };

test("publishOnce() refuses a message definition, and names BabelPublisher", async () => {
  await assert.rejects(
    publishOnce(memory(), defineMessage(URN, z.object({})) as never, {}),
    { code: "invalid_option", message: /message definition.* use BabelPublisher instead$/ },
  );
});

test("publishOnce() gives the transport the same message as publish()", async () => {
  const sent: (Omit<Outgoing, "body"> & { queue: string; body: string })[] = [];
  const recordingTransport = () =>
    publishOnlyTransport(TRANSPORT_FACTS, () => (queue, [message]) => {
      const body = text(message!.body).replace(/"created_at":\d+/, "");
      sent.push({ ...message, queue, body });
      return Promise.resolve([{ status: "confirmed" }]);
    });
  const options = {
    queue: "mail",
    key: "k",
    delayMs: 5,
    headers: { a: "1" },
    traceId: "t",
    meta: { b: 2 },
  };
  const onceId = await publishOnce(recordingTransport(), URN, { n: 2n ** 60n }, options);
  await withClient({ transport: recordingTransport() }, async ({ bq }) => {
    const clientId = await bq.publish(URN, { n: 2n ** 60n }, options);

    // Only the creation time and the message id may differ.
    const [sentOnce, sentByClient] = sent;
    const body = sentOnce!.body.replace(onceId, clientId);
    assert.deepEqual({ ...sentOnce, body }, sentByClient);
  });
});

test("publishOnce() aborts after `timeoutMs`, rejects as uncertain, and closes the transport", async () => {
  const transport = publishOnlyTransport(
    TRANSPORT_FACTS,
    () => async (_queue, _messages, signal) => {
      await eventually(() => signal!.aborted);
      return [uncertainOutcome("publish", new Error("no answer"))];
    },
  );
  // An invalid option leaves the transport open for the next call.
  await assert.rejects(publishOnce(transport, URN, {}, { delayMs: -1 }), {
    code: "invalid_option",
  });

  await assert.rejects(publishOnce(transport, URN, {}, { timeoutMs: 1 }), {
    code: "publish_uncertain",
  });
  await assert.rejects(publishOnce(transport, URN, {}), { code: "closed" });
});

test("publishOnce() returns the id of a confirmed message even if closing the transport fails", async () => {
  const transport = publishOnlyTransport(
    TRANSPORT_FACTS,
    () => () => Promise.resolve([{ status: "confirmed" }]),
  );
  const close = () => Promise.reject(new Error("cannot close"));
  const id = await publishOnce({ ...transport, close }, URN, {});
  assert.equal(id.length, 36); // The length of a UUID.
});
