/**
 * Tests the transport's options and its ways to log in (`transports/azure-service-bus/options.ts`
 * and `connecting/`), including with the user's own `ServiceBusClient`. Contract: A19.
 *
 * The _peer_ (`peer/`) simulates the service. A _policy_ on the peer is a named key with a set of
 * rights.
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

/** Asserts that the client can publish and handle a message, and then closes the client. */
async function assertRoundTrip({ bq }: RecordedClient): Promise<void> {
  bq.handle(SAMPLE_URN, () => {});
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.consume({ maxMessages: 1, waitMs: 30_000 })).handled, 1);
  await bq.close();
}

plainTest(
  "service bus: `clientOptions` accepts the SDK's type, and an unknown option is a type error",
  () => {
    const url = "sb://name:key@shop";
    const clientOptions: ServiceBusClientOptions = { retryOptions: { mode: RetryMode.Fixed } };
    serviceBus({ url, clientOptions });
    serviceBus({ url, clientOptions: { webSocketOptions: { webSocket: WebSocket } } });
    // @ts-expect-error: the option is `retryOptions`.
    serviceBus({ url, clientOptions: { retry: {} } });
  },
);

const SECRET_URL = "sb://name:secret@shop";
const INVALID_OPTIONS: readonly { what: string; options: object; error: RegExp }[] = [
  { what: "empty options", options: {}, error: /or a connection string/ },
  {
    what: "an HTTPS endpoint",
    options: { url: "Endpoint=https://shop;SharedAccessKey=secret" },
    error: /of the form sb:/,
  },
  {
    what: "a URL without credentials",
    options: { url: "sb://shop" },
    error: /'credentials' is not set/,
  },
  {
    what: "a URL with a path",
    options: { url: `${SECRET_URL}/orders` },
    error: /must end with the namespace/,
  },
  {
    what: "a string as 'credentials'",
    options: { url: SECRET_URL, credentials: "secret" },
    error: /'credentials'/,
  },
  {
    what: "a string as 'sessions'",
    options: { url: SECRET_URL, sessions: "orders" },
    error: /true, false or an array of queue names/,
  },
  {
    what: "both 'url' and 'client'",
    options: { url: SECRET_URL, client: { createSender() {} } },
    error: /'url' together with 'client'/,
  },
];

for (const { what, options, error } of INVALID_OPTIONS) {
  plainTest(`service bus: serviceBus() throws for ${what}, and the error reveals no key`, () => {
    assert.throws(() => serviceBus(options as ServiceBusOptions), ({ message }: Error) => {
      assert.match(message, error);
      assert.ok(!message.includes("secret"), `the error reveals the key: ${message}`);
      return true;
    });
  });
}

plainTest(
  "service bus: if the SDK is missing a private member, a fatal error names the supported version",
  async () => {
    const unsupportedSdk = {
      fatal: true,
      message: /its SDK version appears to be unsupported; use @azure\/service-bus 7\.10/,
    };
    const url = "Endpoint=sb://127.0.0.1;SharedAccessKeyName=name;SharedAccessKey=key";
    for (const member of ["connection", "cbsSession", "managementClients", "readyToOpenLink"]) {
      const client = new ServiceBusClient(url);
      Reflect.set(Reflect.get(client, "_connectionContext"), member, undefined);
      await assert.rejects(
        serviceBus({ client }).open(context()),
        unsupportedSdk,
        `open() must report an SDK without '${member}' as unsupported`,
      );
    }
    assert.throws(() => onSenderDetached({} as never, () => {}), unsupportedSdk);
  },
);

test("an unknown key is fatal when connecting, but a missing right fails only when it is needed", async (fixture) => {
  const credentials = { username: "manager", password: "key" };
  await assert.rejects(fixture.transport({ credentials }), {
    fatal: true,
    message: /invalid signature/,
  });

  // The key becomes valid, but has no rights.
  await fixture.call("policy", "manager", { key: "key", rights: [] });
  const { bq, seen } = fixture.client({}, { credentials });
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /'Send' claim/);
  assert.match(seen.of("warning")[0]!.message, /username and password in the URL are ignored/);
  await assert.rejects(bq.run(), /'Listen' claim/);
});

test("a client can log in with a key restricted to one entity, or with a SharedAccessSignature", async (fixture) => {
  const { queue, url } = fixture;
  await fixture.call("policy", "one", {
    key: ROOT.password,
    rights: ["Send", "Listen"],
    entity: queue,
  });
  await assertRoundTrip(
    fixture.client({}, { url: `${url.replace("=root", "=one")};EntityPath=${queue}` }),
  );

  const tokens = tokenProvider({ key: ROOT }, systemClock, new AbortController().signal);
  const token = await authorizationHeader(tokens, `sb://127.0.0.1/${queue}`);
  const signature = `SharedAccessSignature=${token}`;
  await assertRoundTrip(
    fixture.client({}, { url: url.replace(/SharedAccessKey=[^;]*/, signature) }),
  );
});

test("after a key rotation, a worker gets the new key from credentials() and keeps receiving", async (fixture) => {
  let password = "old";
  function rotate(key: string): Promise<void> {
    password = key;
    return fixture.call("policy", "rotated", { key, rights: ["Listen"] });
  }
  await rotate("old");
  const { bq, seen } = fixture.client({}, {
    credentials: () => ({ username: "rotated", password }),
  });
  bq.handle(SAMPLE_URN, () => {});
  void bq.run();
  await eventually(async () => (await fixture.call("state", fixture.queue)).credit > 0);

  // The worker is receiving. Rotate the key, and close the link that used the old key.
  await rotate("new");
  await fixture.call("detach", fixture.queue, "amqp:unauthorized-access");
  await fixture.store(SAMPLE_BODY);
  await seen.waitFor("handled");
});

test("the transport works with the user's ServiceBusClient, and close() leaves that client open", async (fixture) => {
  const client = new ServiceBusClient(fixture.url);
  fixture.onClose(async () => {
    await client.close();
    // The SDK's `close()` resolves before its socket has closed.
    destroyClient(client as never, new Error("the test has ended"));
  });
  await assertRoundTrip(fixture.clientOn(serviceBus({ client })));
  await eventually(async () =>
    assert.equal((await fixture.call("state", fixture.queue)).receivers, 0)
  );
  // This would throw if the transport had closed the client.
  await client.createSender(fixture.queue).sendMessages({ body: 1 });
});

test("a queue with sessions works if the 'sessions' option lists its name", async (fixture) => {
  await assertRoundTrip(fixture.client({}, { sessions: [fixture.queue] }));
}, { sessions: true });
