/**
 * Tests how `transports/artemis/` handles failures: refused logins and permissions, wrong ports,
 * TLS errors, full queues, unreadable messages and lost connections.
 *
 * An error is _fatal_ if a retry cannot help. Artemis refuses every login while it starts, so a
 * refusal becomes fatal only after 10 s. A _supplied connection_ is a rhea connection that the user
 * passes as `client`. A _front_ is a proxy whose target the test can change.
 *
 * The broker's main port accepts any login. The port in `usersUrl` checks passwords, and accepts
 * `test:test`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { type AddressInfo, createServer, type Server } from "node:net";
import { artemis } from "@bq/artemis";
import { BabelQueue, ConnectionError } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import rhea from "rhea";
import { freshQueue } from "../../fixtures/queue_fixture.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { context } from "../../fixtures/context.ts";
import {
  absentArtemis,
  brokerOfFile,
  makeCertificates,
  startArtemis,
  startProxy,
} from "../../fixtures/brokers/mod.ts";
import { freePort } from "../../fixtures/brokers/port.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { fakeClock, recorder } from "@bq/core/testing";
import { settleOne } from "../../../features/testing/settle_one.ts";
import { withFront } from "../../fixtures/front.ts";
import { openTransport } from "./harness.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

/** Asserts a rejection with a `ConnectionError` that does not reveal the password "secret". */
async function assertConnectionError(
  operation: Promise<unknown>,
  message: RegExp,
  { fatal }: { fatal: boolean },
): Promise<void> {
  await assert.rejects(operation, (error: unknown) => {
    assert.ok(error instanceof ConnectionError, `rejected with ${error}`);
    assert.match(error.message, message);
    assert.doesNotMatch(error.message, /secret/);
    assert.equal(error.fatal, fatal, `fatal is ${error.fatal} for: ${error.message}`);
    return true;
  });
}

/** Runs a TCP server that sends `reply` to each client and disconnects. "" makes it silent. */
async function withFixedReplyServer(
  reply: string,
  use: (port: number) => Promise<void>,
): Promise<void> {
  const server = createServer((socket) => {
    socket.on("error", () => {}).resume();
    if (reply !== "") socket.end(Buffer.from(reply, "latin1"));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  try {
    await use((server.address() as { port: number }).port);
  } finally {
    await new Promise((resolve) => server.close(resolve));
  }
}

test("open() accepts a valid login, and a wrong password becomes fatal after 10 s", async () => {
  const { usersUrl = "" } = broker();
  const withUrlLogin = await openTransport(usersUrl);
  await withUrlLogin.close();
  const urlWithoutLogin = usersUrl.replace("test:test@", "");
  const withCredentials = await openTransport({
    url: urlWithoutLogin,
    credentials: { username: "test", password: "test" },
  });
  await withCredentials.close();

  // The wrong password is refused at 0 s, 9 s and 11 s.
  const withWrongPassword = artemis(usersUrl.replace("test:test", "test:secret"));
  const clock = { ...systemClock, elapsed: () => elapsedMs };
  let elapsedMs = 0;
  const loginRefused =
    /Cannot connect to '127.*unauthorized-access.*put the percent-encoded username and password in the URL/;
  await assertConnectionError(withWrongPassword.open(context({ clock })), loginRefused, {
    fatal: false,
  });
  elapsedMs = 9_000;
  await assertConnectionError(withWrongPassword.open(context({ clock })), loginRefused, {
    fatal: false,
  });
  elapsedMs = 11_000;
  await assertConnectionError(withWrongPassword.open(context({ clock })), loginRefused, {
    fatal: true,
  });
  await withWrongPassword.close();

  // A missing login is fatal immediately, because this port offers no anonymous mechanism.
  const loginRequired =
    /No suitable mechanism; server supports PLAIN.*put the percent-encoded username and password in the URL/;
  await assertConnectionError(openTransport(urlWithoutLogin), loginRequired, { fatal: true });
}, { ignore });

test(
  "with a wrong password, run() emits 'disconnected' and then rejects with a fatal error",
  async () => {
    const url = broker().usersUrl!.replace("test:test", "test:secret");
    const reasons: string[] = [];
    const bq = new BabelQueue(artemis(url), {
      queue: "q",
      onEvent: (event) => {
        if (event.type === "disconnected") reasons.push(event.error?.message ?? "");
      },
    });
    await assert.rejects(bq.run(), { code: "connection", fatal: true });
    assert.match(reasons[0] ?? "", /put the percent-encoded username and password in the URL/);
    await bq.close();
  },
  { ignore },
);

test(
  "a worker retries a login that is refused temporarily, at startup and on a reconnect",
  async () => {
    const { port, usersUrl = "" } = broker();
    const url = new URL(usersUrl.replace("artemis:", "http:"));
    await withFront(Number(url.port), async (front) => {
      const seen = recorder();
      const bq = new BabelQueue(artemis(`artemis://test:early@127.0.0.1:${front.port}`), {
        queue: freshQueue(),
        onEvent: seen,
      });
      const handled = Promise.withResolvers<unknown>();
      bq.handle(SAMPLE_URN, ({ n }) => handled.resolve(n));
      const run = bq.run();
      await eventually(() => seen.of("disconnected").length >= 2);

      // Switch to the port that accepts any password, as if the broker had finished starting.
      front.to = port;
      await bq.publish(SAMPLE_URN, { n: 7 });
      assert.equal(await handled.promise, 7);

      // A login that is refused during a reconnect is retried too. This needs a fake server, because
      // Artemis caches the logins that it has accepted.
      const denying = rhea.create_container();
      denying.sasl_server_mechanisms.enable_plain(() => Promise.resolve(false));
      denying.on("disconnected", () => {});
      const server = denying.listen({ port: 0, host: "127.0.0.1" }) as unknown as Server;
      await new Promise((resolve) => server.on("listening", resolve));
      front.to = (server.address() as AddressInfo).port;
      const connectionsBefore = front.came;
      front.cut();
      await eventually(() => front.came >= connectionsBefore + 3);
      front.to = port;
      await bq.publish(SAMPLE_URN, { n: 8 });
      await bq.close();
      await run;
      await new Promise((resolve) => server.close(resolve));
    });
  },
  { ignore },
);

brokerTest(
  "a worker without the consume permission starts receiving once the permission is granted",
  async (fixture) => {
    const noRole = "none";
    const everybody = "amq";
    const otherRoles = Array.from({ length: 5 }, () => everybody);
    await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
    // The arguments give a role for each permission. The second permission is `consume`.
    await fixture.peer.manage(
      "broker",
      "addSecuritySettings",
      fixture.queue,
      everybody,
      noRole,
      ...otherRoles,
    );
    const { bq, seen } = fixture.client();
    const handled = Promise.withResolvers<void>();
    bq.handle(SAMPLE_URN, () => handled.resolve());
    const run = bq.run();
    await eventually(() => seen.of("receiveFailed").length >= 2);
    assert.match(seen.of("receiveFailed")[0]!.error.message, /permission='CONSUME'/);

    await fixture.peer.manage("broker", "removeSecuritySettings", fixture.queue);
    await handled.promise;
    await bq.close();
    await run;
  },
);

test("open() fails with a non-fatal error on a closed port, and a fatal error on another protocol", async () => {
  const port = await freePort();
  await assertConnectionError(
    openTransport(`artemis://127.0.0.1:${port}`),
    /ECONNREFUSED|refused/,
    { fatal: false },
  );

  // Each server replies in another protocol: AMQP 0-9-1, HTTP, or Redis.
  const otherProtocols = [
    {
      reply: "AMQP\x00\x00\x09\x01",
      error: /the server speaks AMQP 0-9-1, not AMQP 1\.0; .*@bq\/rabbitmq.*@bq\/core\/rabbitmq/,
    },
    {
      reply: "HTTP/1.1 400 Bad Request\r\n\r\n",
      error: /the server does not speak AMQP 1\.0; it responded with 'HTTP'/,
    },
    {
      reply: "-ERR unknown command\r\n",
      error: /the server does not speak AMQP 1\.0; it responded with '-ERR'/,
    },
  ];
  for (const { reply, error } of otherProtocols) {
    await withFixedReplyServer(reply, async (port) => {
      await assertConnectionError(openTransport(`artemis://127.0.0.1:${port}`), error, {
        fatal: true,
      });
      await assertConnectionError(
        openTransport(`artemis+ssl://127.0.0.1:${port}`),
        /does not speak TLS on this port/,
        { fatal: true },
      );
    });
  }

  // A single byte is too short to identify a protocol.
  await withFixedReplyServer("?", async (port) => {
    const opening = openTransport(`artemis://127.0.0.1:${port}`);
    await assertConnectionError(opening, /the server closed the connection without responding/, {
      fatal: false,
    });
  });
});

test("open() on a silent server rejects when its signal aborts", async () => {
  await withFront("silence", async (front) => {
    const transport = artemis(`artemis://127.0.0.1:${front.port}`);
    const stop = new AbortController();
    const opening = transport.open(context(), { signal: stop.signal });
    await eventually(() => front.came === 1);
    stop.abort();
    await assertConnectionError(opening, /timed out waiting for the broker/, { fatal: false });
    await transport.close();
  });
});

test(
  "over TLS, an untrusted certificate is fatal, and a trusted connection carries a 1 MB message",
  async () => {
    const certificates = await makeCertificates();
    const tlsBroker = await startArtemis({ certificates });
    try {
      await assertConnectionError(openTransport(tlsBroker.url), /certificate/i, { fatal: true });

      // With the CA trusted, the handshake succeeds. Over TLS, this broker also requires a login.
      const clientOptions = { ca: certificates.ca };
      const urlWithoutLogin = tlsBroker.url.replace("test:test@", "");
      await assertConnectionError(
        openTransport({ url: urlWithoutLogin, clientOptions }),
        /Unable to validate user.*in the URL/,
        { fatal: false },
      );

      const transport = await openTransport({ url: tlsBroker.url, clientOptions });
      const body = bytes("x".repeat(1_000_000));
      const queue = freshQueue();
      assert.deepEqual(await transport.publish(queue, [{ body }]), [{ status: "confirmed" }]);
      const { signal } = new AbortController();
      const subscription = await transport.subscribe(queue, {
        prefetch: 1,
        receiving: signal,
        lost: () => {},
      });
      const [delivery] = await subscription.receive(1, 10_000);
      assert.deepEqual(delivery!.body, body);
      await transport.close();
    } finally {
      await tlsBroker.stop();
    }
  },
  { ignore, timeoutMs: 120_000 },
);

brokerTest(
  "publish() to a full queue fails within its timeout, and adds no message",
  async (fixture) => {
    const clock = fakeClock();
    const { bq } = fixture.client({ clock });
    // The test broker limits queues named `full.*` to three messages.
    const queue = `full.${fixture.queue}`;
    for (let n = 0; n < 3; n++) await bq.publish(SAMPLE_URN, {}, { queue });
    const failing = bq.publish(SAMPLE_URN, {}, { queue, timeoutMs: 1_000 }).then(
      () => null,
      (error) => error,
    );
    // Credit that the broker gave would arrive before it confirms a later publish.
    await bq.publish(SAMPLE_URN, {});
    // The last tenth of the timeout is reserved for the transport's result. Stop the clock at its
    // start, so that the error comes from the transport.
    await clock.advance(900);
    const failure = await failing;
    assert.equal(failure?.code, "publish_failed", `the publish gave ${failure}`);
    assert.match(failure.message, /no credit|full/i);
    assert.equal((await (await fixture.transport()).size(queue)).ready, 3);
  },
);

brokerTest(
  "publish() and subscribe() name a forbidden queue, and the refusal becomes fatal after 10 s",
  async (fixture) => {
    let elapsedMs = 0;
    const clock = { ...systemClock, elapsed: () => elapsedMs };
    const transport = await fixture.transport({}, { clock });
    // The test broker allows only browsing on queues named `forbidden.*`.
    const queue = `forbidden.${fixture.queue}`;
    const [outcome] = await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
    assert.equal(outcome?.status, "failed");
    assert.match((outcome as { error: Error }).error.message, /forbidden\..*permission/);
    const { signal } = new AbortController();
    const options = { prefetch: 1, receiving: signal, lost: () => {} };
    await assertConnectionError(transport.subscribe(queue, options), /forbidden\..*permission/, {
      fatal: false,
    });
    elapsedMs = 11_000;
    await assertConnectionError(transport.subscribe(queue, options), /forbidden\..*permission/, {
      fatal: true,
    });
  },
);

brokerTest(
  "AMQP bodies that are not envelopes are poison, and their dead letters contain the value",
  async (fixture) => {
    const bodies = [
      { a: 1 },
      ["a", 1],
      rhea.message.sequence_section([1, 2] as never),
      42,
      true,
      null,
      rhea.types.wrap_symbol("symbol"),
    ];
    const { bq, seen } = fixture.client({ deadLetter: true });
    bq.handle(SAMPLE_URN, () => assert.fail("a poison message reached the handler"));
    for (const body of bodies) await fixture.peer.send(fixture.queue, { body });
    await bq.consume({ maxMessages: bodies.length, waitMs: 10_000 });
    assert.equal(seen.of("poison").length, bodies.length);
    const records = await fixture.peer.receive(fixture.dead, bodies.length);
    const recordedBodies = records.map((record) => {
      const { raw, a, dead_letter } = JSON.parse(nativeText(record));
      assert.equal(dead_letter.reason, "poison");
      // A map's keys become members of the dead letter. Any other body is stored as text in `raw`.
      return a === undefined ? raw : { a };
    });
    assert.deepEqual(recordedBodies, [{ a: 1 }, '["a",1]', "[1,2]", "42", "true", "", "symbol"]);
  },
);

brokerTest(
  "typed properties become text headers, and binary, null, empty or nameless ones are omitted",
  async (fixture) => {
    const { types } = rhea;
    await fixture.peer.send(fixture.queue, {
      body: SAMPLE_BODY,
      application_properties: {
        text: "größe",
        long: types.wrap_long(-5),
        double: 1.5,
        yes: true,
        time: new Date(0),
        bytes: Buffer.from("b"),
        nothing: null,
        empty: "",
        constructor: "c",
        "": "nameless",
      },
    });
    const subscription = await fixture.subscribe(await fixture.transport());
    const [delivery] = await subscription.receive(1, 10_000);
    assert.equal(Object.getPrototypeOf(delivery!.headers), null);
    assert.deepEqual({ ...delivery!.headers }, {
      text: "größe",
      long: "-5",
      double: "1.5",
      yes: "true",
      time: "1970-01-01T00:00:00.000Z",
      constructor: "c",
    });
    await settleOne(subscription, delivery!, { kind: "ack" });
  },
);

brokerTest(
  "a supplied connection is used again after it reconnects, and close() leaves it open",
  async (fixture) => {
    const proxy = await startProxy(broker().port);
    const connection = rhea.create_container().connect({
      host: "127.0.0.1",
      port: proxy.port,
      username: "anonymous",
      reconnect: 20,
    } as never);
    connection.on("disconnected", () => {});
    const events: string[] = [];
    const transport = await fixture.transport({ client: connection }, {
      emit: ({ type }) => events.push(type),
    });
    const subscription = await fixture.subscribe(transport);
    const publish = (): Promise<unknown> =>
      transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
    await publish();
    await settleOne(subscription, (await subscription.receive(1, 10_000))[0]!, { kind: "ack" });

    // rhea reconnects by itself, and the same transport and subscription work again.
    proxy.cut();
    await eventually(() => events.includes("disconnected"));
    await eventually(async () => assert.deepEqual(await publish(), [{ status: "confirmed" }]));
    await eventually(async () => {
      const [delivery] = await subscription.receive(1, 1_000);
      assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
    });
    assert.deepEqual(events, ["connected", "disconnected", "connected"]);

    await transport.close();
    assert.ok(connection.is_open(), "close() closed the supplied connection");
    const closed = new Promise((resolve) => connection.on("connection_close", resolve));
    connection.close();
    await closed;
    await proxy.close();
  },
);

brokerTest("losing a supplied connection with 'reconnect: false' is fatal", async (fixture) => {
  const proxy = await startProxy(broker().port);
  const connection = rhea.create_container().connect({
    host: "127.0.0.1",
    port: proxy.port,
    username: "anonymous",
    reconnect: false,
  } as never);
  const transport = await fixture.transport({ client: connection });
  const subscription = await fixture.subscribe(transport);
  const waiting = subscription.receive(1, 600_000);
  waiting.catch(() => {});
  proxy.cut();
  await assertConnectionError(waiting, /will not reconnect/, { fatal: true });
  await assertConnectionError(subscription.receive(1, 1_000), /will not reconnect/, {
    fatal: true,
  });
  const [outcome] = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  assert.equal(outcome?.status, "failed");
  await transport.close();
  await proxy.close();
});

test(
  "the broker dead-letters a message itself if max-delivery-attempts is below maxAttempts",
  async () => {
    const limitedBroker = await startArtemis({ maxDeliveryAttempts: 2 });
    try {
      await withFixture(limitedBroker.url, async (fixture) => {
        const { bq } = fixture.client({ maxAttempts: 5, retry: { baseMs: 0 } });
        let calls = 0;
        bq.handle(SAMPLE_URN, () => {
          calls++;
          throw new Error("fails");
        });
        await bq.publish(SAMPLE_URN, {});
        const run = bq.run();
        // `DLA` is the test broker's own dead-letter address.
        const [record = {}] = await fixture.peer.receive("DLA");
        await bq.stop();
        await run;
        assert.equal(calls, 2);
        assert.equal(JSON.parse(nativeText(record)).job, SAMPLE_URN);
      });
    } finally {
      await limitedBroker.stop();
    }
  },
  { ignore, timeoutMs: 120_000 },
);
