/**
 * Compares `publishOnce` with the publish of a client.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { memory } from "@bq/core";
import { publishOnce } from "@bq/core/edge";
import { type Outgoing, publishOnlyTransport, uncertainOutcome } from "@bq/core/transport";
import { text } from "../../fixtures/bytes.ts";
import { URN, withClient } from "../../fixtures/client.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const { name, capabilities, policy } = memory();
const FACTS = { name, capabilities, policy, subpath: "@bq/test/http" };

test("publishOnce() gives the transport the same message as publish()", async () => {
  const sent: (Omit<Outgoing, "body"> & { queue: string; body: string })[] = [];
  const make = () =>
    publishOnlyTransport(FACTS, () => (queue, [message]) => {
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
  const first = await publishOnce(make(), URN, { n: 2n ** 60n }, options);
  await withClient({ transport: make() }, async ({ bq }) => {
    const second = await bq.publish(URN, { n: 2n ** 60n }, options);
    assert.deepEqual({ ...sent[0], body: sent[0]!.body.replace(first, second) }, sent[1]);
  });
});

test("publishOnce() ends at its timeout, throws the outcome and closes the transport", async () => {
  const transport = publishOnlyTransport(FACTS, () => async (_queue, _messages, signal) => {
    await eventually(() => signal!.aborted);
    return [uncertainOutcome("publish", new Error("no answer"))];
  });
  await assert.rejects(publishOnce(transport, URN, {}, { delayMs: -1 }), {
    code: "invalid_option",
  });
  await assert.rejects(publishOnce(transport, URN, {}, { timeoutMs: 1 }), {
    code: "publish_uncertain",
  });
  await assert.rejects(publishOnce(transport, URN, {}), { code: "closed" });
});

test("publishOnce() reports the outcome of the publish when the close fails", async () => {
  const transport = publishOnlyTransport(
    FACTS,
    () => () => Promise.resolve([{ status: "confirmed" }]),
  );
  const close = () => Promise.reject(new Error("cannot close"));
  assert.equal((await publishOnce({ ...transport, close }, URN, {})).length, 36);
});
