/**
 * Logins that are refused, brokers that take nothing, bodies of other kinds, connections of others.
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
import { fakeClock, recorder, settleOne } from "@bq/core/testing";
import { withFront } from "../../fixtures/front.ts";
import { openTransport } from "./harness.ts";
import { type Fixture, nativeText, withFixture } from "./fixture.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

async function refused(opening: Promise<unknown>, message: RegExp, fatal: boolean): Promise<void> {
  await assert.rejects(opening, (error: unknown) => {
    assert.ok(error instanceof ConnectionError, `${error}`);
    assert.match(error.message, message);
    assert.doesNotMatch(error.message, /secret/);
    assert.equal(error.fatal, fatal, error.message);
    return true;
  });
}

/** Runs a server that says one thing to everybody. */
async function withServer(answer: string, use: (port: number) => Promise<void>): Promise<void> {
  const server = createServer((socket) => {
    socket.on("error", () => {}).resume();
    if (answer !== "") socket.end(Buffer.from(answer, "latin1"));
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  try {
    await use((server.address() as { port: number }).port);
  } finally {
    await new Promise((resolve) => server.close(resolve));
  }
}

test("a login with user and password works, and a wrong one is fatal after 10 s", async () => {
  const { usersUrl = "" } = broker();
  await (await openTransport(usersUrl)).close();
  const anonymous = usersUrl.replace("test:test@", "");
  await (await openTransport({
    url: anonymous,
    credentials: { username: "test", password: "test" },
  }))
    .close();
  const wrong = artemis(usersUrl.replace("test:test", "test:secret"));
  const clock = { ...systemClock, elapsed: () => elapsedMs };
  let elapsedMs = 0;
  const text =
    /Cannot connect to '127.*unauthorized-access.*put the percent-encoded username and password in the URL/;
  // A broker that is starting refuses everybody: only what lasts is fatal.
  await refused(wrong.open(context({ clock })), text, false);
  elapsedMs = 9_000;
  await refused(wrong.open(context({ clock })), text, false);
  elapsedMs = 11_000;
  await refused(wrong.open(context({ clock })), text, true);
  await wrong.close();
  const wanted =
    /No suitable mechanism; server supports PLAIN.*put the percent-encoded username and password in the URL/;
  await refused(openTransport(anonymous), wanted, true);
}, { ignore });

test(
  "a worker whose login is refused ends with that after a while, and emits it before",
  async () => {
    const url = broker().usersUrl!.replace("test:test", "test:secret");
    const reasons: string[] = [];
    const bq = new BabelQueue(artemis(url), {
      queue: "q",
      onEvent: (event) => event.type === "disconnected" && reasons.push(event.error?.message ?? ""),
    });
    await assert.rejects(bq.run(), { code: "connection", fatal: true });
    assert.match(reasons[0] ?? "", /put the percent-encoded username and password in the URL/);
    await bq.close();
  },
  { ignore },
);

test("a login that is refused while the broker starts is tried again", async () => {
  const { port, usersUrl = "" } = broker();
  const url = new URL(usersUrl.replace("artemis:", "http:"));
  await withFront(Number(url.port), async (front) => {
    const seen = recorder();
    const bq = new BabelQueue(artemis(`artemis://test:early@127.0.0.1:${front.port}`), {
      queue: freshQueue(),
      onEvent: seen,
    });
    const came = Promise.withResolvers<unknown>();
    bq.handle(SAMPLE_URN, ({ n }) => came.resolve(n));
    const run = bq.run();
    await eventually(() => seen.of("disconnected").length >= 2);
    // The other port takes every password.
    front.to = port;
    await bq.publish(SAMPLE_URN, { n: 7 });
    assert.equal(await came.promise, 7);
    // A login that is refused later on, too; Artemis itself remembers the logins that it accepted.
    const denying = rhea.create_container();
    denying.sasl_server_mechanisms.enable_plain(() => Promise.resolve(false));
    denying.on("disconnected", () => {});
    const server = denying.listen({ port: 0, host: "127.0.0.1" }) as unknown as Server;
    await new Promise((resolve) => server.on("listening", resolve));
    front.to = (server.address() as AddressInfo).port;
    const before = front.came;
    front.cut();
    await eventually(() => front.came >= before + 3);
    front.to = port;
    await bq.publish(SAMPLE_URN, { n: 8 });
    await bq.close();
    await run;
    await new Promise((resolve) => server.close(resolve));
  });
}, { ignore });

live("a queue that is refused for a moment is worked on when it is allowed", async (fixture) => {
  const [noRole, everybody] = ["none", "amq"];
  const others = Array.from({ length: 5 }, () => everybody);
  await fixture.peer.send(fixture.queue, { body: SAMPLE_BODY });
  // Receiving is the second permission.
  await fixture.peer.manage(
    "broker",
    "addSecuritySettings",
    fixture.queue,
    everybody,
    noRole,
    ...others,
  );
  const { bq, seen } = fixture.client();
  const came = Promise.withResolvers<void>();
  bq.handle(SAMPLE_URN, () => came.resolve());
  const run = bq.run();
  await eventually(() => seen.of("receiveFailed").length >= 2);
  assert.match(seen.of("receiveFailed")[0]!.error.message, /permission='CONSUME'/);
  await fixture.peer.manage("broker", "removeSecuritySettings", fixture.queue);
  await came.promise;
  await bq.close();
  await run;
});

test("a port without a server is an error that is not fatal, another protocol is fatal", async () => {
  const port = await freePort();
  await refused(openTransport(`artemis://127.0.0.1:${port}`), /ECONNREFUSED|refused/, false);
  const others: readonly (readonly [answer: string, says: RegExp])[] = [
    ["AMQP\x00\x00\x09\x01", /the server speaks AMQP 0-9-1, not AMQP 1\.0; .*@bq\/rabbitmq/],
    [
      "HTTP/1.1 400 Bad Request\r\n\r\n",
      /the server does not speak AMQP 1\.0; it responded with 'HTTP'/,
    ],
    ["-ERR unknown command\r\n", /the server does not speak AMQP 1\.0; it responded with '-ERR'/],
  ];
  for (const [answer, says] of others) {
    await withServer(answer, async (port) => {
      await refused(openTransport(`artemis://127.0.0.1:${port}`), says, true);
      await refused(
        openTransport(`artemis+ssl://127.0.0.1:${port}`),
        /does not speak TLS on this port/,
        true,
      );
    });
  }
  await withServer("?", async (port) => {
    const opening = openTransport(`artemis://127.0.0.1:${port}`);
    await refused(opening, /the server closed the connection without responding/, false);
  });
});

test("an open that gets no answer ends with its signal", async () => {
  await withFront("silence", async (front) => {
    const transport = artemis(`artemis://127.0.0.1:${front.port}`);
    const stop = new AbortController();
    const opening = transport.open(context(), { signal: stop.signal });
    await eventually(() => front.came === 1);
    stop.abort();
    await refused(opening, /timed out waiting for the broker/, false);
    await transport.close();
  });
});

test("TLS: the broker's certificate is checked, and a message goes through", async () => {
  const certificates = await makeCertificates();
  const secure = await startArtemis({ certificates });
  try {
    await refused(openTransport(secure.url), /certificate/i, true);
    const clientOptions = { ca: certificates.ca };
    const anonymous = secure.url.replace("test:test@", "");
    await refused(
      openTransport({ url: anonymous, clientOptions }),
      /Unable to validate user.*in the URL/,
      false,
    );
    const transport = await openTransport({ url: secure.url, clientOptions });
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
    await secure.stop();
  }
}, { ignore, timeoutMs: 120_000 });

live(
  "a queue that is full takes nothing: a publish in its time fails, and was not sent",
  async (fixture) => {
    const clock = fakeClock();
    const { bq } = fixture.client({ clock });
    const queue = `full.${fixture.queue}`;
    for (let n = 0; n < 3; n++) await bq.publish(SAMPLE_URN, {}, { queue });
    const failing = bq.publish(SAMPLE_URN, {}, { queue, timeoutMs: 1_000 }).then(
      () => null,
      (e) => e,
    );
    // Credit that the broker gave would arrive before it confirms a later publish.
    await bq.publish(SAMPLE_URN, {});
    // The last tenth, for the transport's answer, never ends.
    await clock.advance(900);
    const failure = await failing;
    assert.equal(failure?.code, "publish_failed", `${failure}`);
    assert.match(failure.message, /no credit|full/i);
    assert.equal((await (await fixture.transport()).size(queue)).ready, 3);
  },
);

live("a queue that this user may not use is refused, naming it", async (fixture) => {
  let elapsedMs = 0;
  const clock = { ...systemClock, elapsed: () => elapsedMs };
  const transport = await fixture.transport({}, { clock });
  const queue = `forbidden.${fixture.queue}`;
  const [outcome] = await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]);
  assert.equal(outcome?.status, "failed");
  assert.match((outcome as { error: Error }).error.message, /forbidden\..*permission/);
  const { signal } = new AbortController();
  const options = { prefetch: 1, receiving: signal, lost: () => {} };
  await refused(transport.subscribe(queue, options), /forbidden\..*permission/, false);
  elapsedMs = 11_000;
  await refused(transport.subscribe(queue, options), /forbidden\..*permission/, true);
});

live("bodies that carry no envelope are poison, and are shown in their record", async (fixture) => {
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
  bq.handle(SAMPLE_URN, () => assert.fail("no handler may see these"));
  for (const body of bodies) await fixture.peer.send(fixture.queue, { body });
  await bq.consume({ maxMessages: bodies.length, waitMs: 10_000 });
  assert.equal(seen.of("poison").length, bodies.length);
  const records = await fixture.peer.receive(fixture.dead, bodies.length);
  const shown = records.map((record) => {
    const { raw, a, dead_letter } = JSON.parse(nativeText(record));
    assert.equal(dead_letter.reason, "poison");
    return a === undefined ? raw : { a };
  });
  assert.deepEqual(shown, [{ a: 1 }, '["a",1]', "[1,2]", "42", "true", "", "symbol"]);
});

live("properties of every kind come as text or not at all, and break nothing", async (fixture) => {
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
});

live(
  "a ready connection is used and left open, and used again after it reconnected",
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
    proxy.cut();
    await eventually(() => events.includes("disconnected"));
    await eventually(async () => assert.deepEqual(await publish(), [{ status: "confirmed" }]));
    await eventually(async () => {
      const [delivery] = await subscription.receive(1, 1_000);
      assert.equal(await settleOne(subscription, delivery!, { kind: "ack" }), "settled");
    });
    assert.deepEqual(events, ["connected", "disconnected", "connected"]);
    await transport.close();
    assert.ok(connection.is_open(), "the connection is the user's");
    const closed = new Promise((resolve) => connection.on("connection_close", resolve));
    connection.close();
    await closed;
    await proxy.close();
  },
);

live("a ready connection that does not reconnect is fatal", async (fixture) => {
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
  await refused(waiting, /will not reconnect/, true);
  await refused(subscription.receive(1, 1_000), /will not reconnect/, true);
  const [outcome] = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
  assert.equal(outcome?.status, "failed");
  await transport.close();
  await proxy.close();
});

test(
  "a dead-letter address of the broker's own takes what fails too often before our cap",
  async () => {
    const strict = await startArtemis({ maxDeliveryAttempts: 2 });
    try {
      await withFixture(strict.url, async (fixture) => {
        const { bq } = fixture.client({ maxAttempts: 5, deadLetter: true });
        let calls = 0;
        bq.handle(SAMPLE_URN, () => {
          calls++;
          throw new Error("fails");
        });
        await bq.publish(SAMPLE_URN, {});
        const run = bq.run();
        const [record = {}] = await fixture.peer.receive("DLA");
        await bq.stop();
        await run;
        assert.equal(calls, 2);
        assert.equal(JSON.parse(nativeText(record)).job, SAMPLE_URN);
      });
    } finally {
      await strict.stop();
    }
  },
  { ignore, timeoutMs: 120_000 },
);
