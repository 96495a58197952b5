/**
 * Options, logins and ready clients, and a session, on every platform. Contract: A19.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { RetryMode, ServiceBusClient, type ServiceBusClientOptions } from "@azure/service-bus";
import { serviceBus, type ServiceBusOptions } from "@bq/azure-service-bus";
import { systemClock } from "@bq/core/transport";
import {
  destroyClient,
  onSenderDetached,
} from "../../../transports/azure-service-bus/internals.ts";
import {
  authorizationHeader,
  tokenProvider,
} from "../../../transports/azure-service-bus/connecting/tokens.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { context } from "../../fixtures/context.ts";
import { eventually, test as plainTest } from "../../fixtures/harness.ts";
import type { RecordedClient } from "../../fixtures/queue_fixture.ts";
import { peerTests } from "./fixture.ts";
import { ROOT } from "./peer/mod.ts";

const test = peerTests();

async function roundTrip({ bq }: RecordedClient): Promise<void> {
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
  await bq.close();
}

plainTest("service bus: `clientOptions` takes the SDK's own type, and no unknown name", () => {
  const url = "sb://name:key@shop";
  const clientOptions: ServiceBusClientOptions = { retryOptions: { mode: RetryMode.Fixed } };
  serviceBus({ url, clientOptions });
  serviceBus({ url, clientOptions: { webSocketOptions: { webSocket: WebSocket } } });
  // @ts-expect-error: the option is `retryOptions`.
  serviceBus({ url, clientOptions: { retry: {} } });
});

plainTest("service bus: wrong options are refused without the key in the message", () => {
  const url = "sb://name:secret@shop";
  const cases: readonly [object, RegExp][] = [
    [{}, /or a connection string/],
    [{ url: "Endpoint=https://shop;SharedAccessKey=secret" }, /of the form sb:/],
    [{ url: "sb://shop" }, /'credentials' is not set/],
    [{ url: `${url}/orders` }, /must end with the namespace/],
    [{ url, credentials: "secret" }, /'credentials'/],
    [{ url, sessions: "orders" }, /true, false or an array of queue names/],
    [{ url, client: { createSender() {} } }, /'url' together with 'client'/],
  ];
  for (const [options, pattern] of cases) {
    assert.throws(
      () => serviceBus(options as ServiceBusOptions),
      ({ message }: Error) => pattern.test(message) && !message.includes("secret"),
    );
  }
});

plainTest(
  "service bus: an SDK without the inner members is refused, with the tested version",
  async () => {
    const refusal = {
      fatal: true,
      message: /its SDK version appears to be unsupported; use @azure\/service-bus 7\.10/,
    };
    const url = "Endpoint=sb://127.0.0.1;SharedAccessKeyName=name;SharedAccessKey=key";
    for (const member of ["connection", "cbsSession", "managementClients", "readyToOpenLink"]) {
      const client = new ServiceBusClient(url);
      Reflect.set(Reflect.get(client, "_connectionContext"), member, undefined);
      await assert.rejects(serviceBus({ client }).open(context()), refusal);
    }
    assert.throws(() => onSenderDetached({} as never, () => {}), refusal);
  },
);

test("a wrong key is fatal at connect, and a missing right at its first use", async (fixture) => {
  const credentials = { username: "manager", password: "key" };
  await assert.rejects(fixture.transport({ credentials }), {
    fatal: true,
    message: /invalid signature/,
  });
  await fixture.call("policy", "manager", { key: "key", rights: [] });
  const { bq, seen } = fixture.client({}, { credentials });
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /'Send' claim/);
  assert.match(seen.of("warning")[0]!.message, /username and password in the URL are ignored/);
  await assert.rejects(bq.run(), /'Listen' claim/);
});

test("the key of one entity and a ready signature log in", async (fixture) => {
  const { queue, url } = fixture;
  await fixture.call("policy", "one", {
    key: ROOT.password,
    rights: ["Send", "Listen"],
    entity: queue,
  });
  await roundTrip(
    fixture.client({}, { url: `${url.replace("=root", "=one")};EntityPath=${queue}` }),
  );
  const tokens = tokenProvider({ key: ROOT }, systemClock, new AbortController().signal);
  const signature = `SharedAccessSignature=${await authorizationHeader(
    tokens,
    `sb://127.0.0.1/${queue}`,
  )}`;
  await roundTrip(fixture.client({}, { url: url.replace(/SharedAccessKey=[^;]*/, signature) }));
});

test("a worker continues with a rotated key", async (fixture) => {
  let password = "old";
  const rotate = (key: string) =>
    fixture.call("policy", "rotated", { key: password = key, rights: ["Listen"] });
  await rotate("old");
  const { bq, seen } = fixture.client({}, {
    credentials: () => ({ username: "rotated", password }),
  });
  bq.handle(SAMPLE_URN, () => {});
  void bq.run();
  await eventually(async () => (await fixture.call("state", fixture.queue)).credit > 0);
  await rotate("new");
  await fixture.call("detach", fixture.queue, "amqp:unauthorized-access");
  await fixture.store(SAMPLE_BODY);
  await seen.waitFor("handled");
});

test("a ready client works and stays open", async (fixture) => {
  const client = new ServiceBusClient(fixture.url);
  fixture.onClose(async () => {
    await client.close();
    // The SDK resolves before its socket has ended.
    destroyClient(client as never, new Error("the test has ended"));
  });
  await roundTrip(fixture.clientOn(serviceBus({ client })));
  await eventually(async () => (await fixture.call("state", fixture.queue)).receivers === 0);
  await client.createSender(fixture.queue).sendMessages({ body: 1 });
});

test("a list names the queues that have sessions", async (fixture) => {
  await roundTrip(fixture.client({}, { sessions: [fixture.queue] }));
}, { sessions: true });
