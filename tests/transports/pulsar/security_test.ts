/**
 * Tests `transports/pulsar/` on a broker with token authentication and TLS: logins, token rotation,
 * permissions, and a publish from workerd. Contract: P19.
 *
 * A token identifies a _role_. The role `admin` has every permission. Other roles, such as `guest`,
 * have none unless a test grants them.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer, type RequestListener } from "node:http";
import type { AddressInfo } from "node:net";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import type { PulsarOptions } from "@bq/pulsar";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import {
  absent,
  absentPulsar,
  brokerOfFile,
  type Certificates,
  makeCertificates,
  PULSAR_TLS_OFFSET,
  startProxy,
  startPulsar,
} from "../../fixtures/brokers/mod.ts";
import { pulsarAddon } from "../../fixtures/brokers/pulsar_addon.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { absentPlatforms, eventually, test } from "../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { runProgram } from "./harness.ts";
import { callAdminApi, nativeText, takeFrames, topicPath } from "./peer.ts";

let certificates: Certificates = { ca: "", cert: "", key: "" };
const ignore = await absentPulsar({ own: true }) || await absent("openssl", async () => {
  certificates = await makeCertificates();
});
const broker = brokerOfFile(
  ignore,
  () =>
    startPulsar({
      own: true,
      login: true,
      certificates,
      // A change of permissions disconnects the WebSocket service's producers, which then resend
      // their messages. Deduplication discards those duplicates.
      settings: { authenticationRefreshCheckSeconds: "1", brokerDeduplicationEnabled: "true" },
    }),
);
const ONE_MESSAGE = { maxMessages: 1, waitMs: 30_000 } as const;

function it(title: string, work: (fixture: Fixture) => Promise<void>, skip = false): void {
  test(title, () => withFixture(broker().url, work), { ignore: ignore || skip });
}

const loginAs = (role: string): PulsarOptions => ({
  credentials: { password: broker().token(role) },
});
const tlsUrl = (): string => `wss://127.0.0.1:${broker().port + PULSAR_TLS_OFFSET}`;

/** Serves HTTP until the end of the test, and returns the URL. */
async function serve(fixture: Fixture, listener: RequestListener): Promise<string> {
  const server = createServer(listener);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  fixture.onClose(() => new Promise((resolve) => server.close(resolve).closeAllConnections()));
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

for (const tokenIn of ["header", "query"] as const) {
  it(`a token in the ${tokenIn} allows publish, size, peek and receive`, async (fixture) => {
    const credentials = () => Promise.resolve({ password: `${broker().token("admin")}\n` });
    const { bq } = fixture.client({}, { credentials, tokenIn });
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await bq.size(fixture.queue)).ready, 1);
    assert.equal((await Array.fromAsync(bq.peek(fixture.queue))).length, 1);
    bq.handle(SAMPLE_URN, () => {});
    assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);

    // A proxy records a second client's handshakes. It cuts nothing, because no request matches.
    const proxy = await startProxy(broker().port);
    fixture.onClose(() => proxy.close());
    const requests: string[] = [];
    void proxy.cutAnswer({
      request(chunk): boolean {
        requests.push(new TextDecoder().decode(chunk));
        return false;
      },
    });
    const url = `ws://127.0.0.1:${proxy.port}`;
    await fixture.client({}, { url, credentials, tokenIn }).bq.publish(SAMPLE_URN, {});
    const handshake = requests.find((request) => request.includes("/ws/v2/producer/")) ?? "";
    assert.deepEqual(
      { header: /^authorization: Bearer /im.test(handshake), query: /[?&]token=/.test(handshake) },
      { header: tokenIn === "header", query: tokenIn === "query" },
    );
  });
}

it("the first connect() rejects with a fatal error if the token is wrong or missing", async (fixture) => {
  const credentials = { password: broker().token("admin").replace(/\.[^.]*$/, ".AAAA") };
  const cases: readonly { what: string; options: PulsarOptions }[] = [
    { what: "no token", options: {} },
    { what: "a wrongly signed token in the header", options: { credentials } },
    {
      what: "a wrongly signed token in the query",
      options: { credentials: () => credentials, tokenIn: "query" },
    },
  ];
  for (const { what, options } of cases) {
    await assert.rejects(fixture.client({}, options).bq.connect(), {
      code: "connection",
      fatal: true,
      message: "Cannot connect to Pulsar: the broker answered 401: it does not accept the token",
    }, `connect() with ${what} must reject with a fatal 401`);
  }
});

it("rotating the token under load loses no message, and reveals no token in events or errors", async (fixture) => {
  const proxy = await startProxy(broker().port);
  fixture.onClose(() => proxy.close());
  const tokens = [broker().token("admin")];
  const { bq, seen } = fixture.client({ concurrency: 8 }, {
    url: `ws://127.0.0.1:${proxy.port}`,
    tokenIn: "query",
    credentials: () => ({ password: tokens.at(-1)! }),
  });
  const handled = new Set<unknown>();
  const confirmed = new Set<unknown>();
  bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
  const run = bq.run();

  // Publish continuously until the last rotation is over.
  const errors: { code: string }[] = [];
  let isRotating = true;
  fixture.onClose(() => isRotating = false);
  const publishing = (async () => {
    for (let n = 0; isRotating; n++) {
      await bq.publish(SAMPLE_URN, { n }, { timeoutMs: 120_000 }).then(
        () => confirmed.add(n),
        (error) => errors.push(error),
      );
    }
  })();
  const countRefusals = (): number =>
    seen.of("receiveFailed").filter(({ error }) => /answered 401/.test(error.message)).length;
  await eventually(() => assert.ok(handled.size > 20, `only ${handled.size} messages handled`));

  for (let rotation = 1; rotation <= 3; rotation++) {
    // `credentials` returns an expired token first, as when the new one is late.
    const refusalsBefore = countRefusals();
    tokens.push(broker().token("admin", Date.now() - 3_600_000));
    proxy.cut();
    await eventually(() =>
      assert.ok(
        countRefusals() > refusalsBefore,
        `rotation ${rotation}: no receive failed with 401`,
      )
    );

    // With a valid token, publishing and handling both resume.
    const goal = confirmed.size + 20;
    tokens.push(broker().token("admin", Date.now() + rotation * 3_600_000));
    await eventually(() =>
      assert.ok(
        handled.size > goal,
        `rotation ${rotation}: ${handled.size} messages handled, expected more than ${goal}`,
      )
    );
  }

  isRotating = false;
  await publishing;
  await eventually(() => {
    const unhandled = [...confirmed].filter((n) => !handled.has(n));
    assert.deepEqual(unhandled, []);
  });
  await bq.close();
  await run;

  // A publish that is in flight when the connection is cut may be uncertain.
  assert.deepEqual(errors.filter(({ code }) => code !== "publish_uncertain"), []);
  const reportedText = inspect([seen.events, errors], { depth: 9, maxArrayLength: null });
  const leakedTokens = tokens.filter((token) => reportedText.includes(token));
  assert.deepEqual(leakedTokens, []);
});

it("run() and publish() reject with a fatal error that explains a missing permission or namespace", async (fixture) => {
  const cases = [
    { options: loginAs("guest"), message: /answered 403: the token's role may not do that/ },
    {
      options: { ...loginAs("admin"), namespace: "nowhere" },
      message: /answered 404: the namespace or topic does not/,
    },
  ] as const;
  await Promise.all(cases.flatMap(({ options, message }) => {
    const { bq } = fixture.client({}, options);
    return [bq.run(), bq.publish(SAMPLE_URN, {}, { timeoutMs: 90_000 })].map((call) =>
      assert.rejects(call, { code: "connection", fatal: true, message })
    );
  }));
});

it("a worker with only 'produce' on the dead-letter queue keeps a message until that queue has a subscription", async (fixture) => {
  const place = { ...fixture.place, adminToken: broker().token("admin") };
  const grants = [
    { queue: fixture.queue, actions: ["produce", "consume"] },
    { queue: fixture.dead, actions: ["produce"] },
  ];
  for (const { queue, actions } of grants) {
    await callAdminApi(place, "PUT", topicPath(queue));
    await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/worker`, actions);
  }

  const { bq, seen } = fixture.client({ deadLetter: true }, loginAs("worker"));
  await bq.publishRaw(fixture.queue, bytes("not json"));
  const running = bq.run();
  await eventually(() => seen.of("writeFailed").length > 0);
  assert.deepEqual(seen.of("deadLettered"), []);

  // The message runs again after 30 s.
  await callAdminApi(place, "PUT", `${topicPath(fixture.dead)}/subscription/babelqueue`);
  await eventually(() => seen.of("deadLettered").length === 1, { timeoutMs: 90_000 });
  await bq.stop();
  await running;
});

it("a publisher with only 'produce' is refused until the topic has a subscription", async (fixture) => {
  const place = { ...fixture.place, adminToken: broker().token("admin") };
  const topic = topicPath(fixture.queue);
  await callAdminApi(place, "PUT", topic);
  await callAdminApi(place, "POST", `${topic}/permissions/writer`, ["produce"]);
  const { bq } = fixture.client({}, loginAs("writer"));
  await assert.rejects(bq.publish(SAMPLE_URN, {}), /has no subscription.*may not create one/);
  assert.equal((await bq.health()).ok, true);

  await callAdminApi(place, "PUT", `${topic}/subscription/billing`);
  await bq.publish(SAMPLE_URN, {});
});

it("publish() needs 'produce', and size(), peek() and consume() need 'consume'", async (fixture) => {
  const { queue } = fixture;
  const place = { ...fixture.place, adminToken: broker().token("admin") };
  await callAdminApi(place, "PUT", topicPath(queue));
  await callAdminApi(place, "PUT", `${topicPath(queue)}/subscription/babelqueue`);
  await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/writer`, ["produce"]);
  await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/reader`, ["consume"]);

  await fixture.client({}, loginAs("writer")).bq.publish(SAMPLE_URN, {});
  await assert.rejects(fixture.client({}, loginAs("guest")).bq.size(queue), /answered 403/);

  // With only 'produce', the writer can neither peek nor subscribe.
  await assert.rejects(
    Array.fromAsync(fixture.client({}, loginAs("writer")).bq.peek(queue)),
    /answered 40[13]/,
  );
  await assert.rejects(
    fixture.subscribe(await fixture.transport(loginAs("writer"))),
    /answered 403/,
  );

  // The reader may inspect and consume this topic, but may not list the namespace's topics.
  const { bq } = fixture.client({}, loginAs("reader"));
  assert.equal((await bq.size(queue)).ready, 1);
  assert.equal((await Array.fromAsync(bq.peek(queue))).length, 1);
  await assert.rejects(
    Array.fromAsync((await fixture.transport(loginAs("reader"))).queues!()),
    /answered 40[13]/,
  );
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
});

it(
  "the native client renews a token that expires, and warns that the process will not exit by itself",
  async ({ queue }) => {
    const addon = await pulsarAddon();
    const expiresAtMs = Date.now() + 20_000;
    const tokens = [broker().token("admin", expiresAtMs), broker().token("admin")];
    const args = [addon, broker().binaryUrl, queue, `${expiresAtMs}`, ...tokens];
    const env = { LD_LIBRARY_PATH: `${addon}/../../lib` };
    // The program handles one message before the first token expires, and one after.
    assert.match(
      await runProgram("node", "native_token.ts", args, env),
      /the process will not exit by itself.*^handled 2$/ms,
    );
  },
  ignore || await absent("pulsar-client", pulsarAddon),
);

it("an admin API request keeps its token when it is redirected to the broker that owns the topic", async (fixture) => {
  const adminUrl = await serve(
    fixture,
    ({ url }, response) => response.writeHead(307, { location: broker().adminUrl + url }).end(),
  );
  const { bq } = fixture.client({}, { ...loginAs("admin"), adminUrl });
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.size(fixture.queue)).ready, 1);
});

const ADMIN_API_FAULTS = [
  { fault: "refuses requests", status: 403, code: "unsupported" },
  { fault: "redirects to an unreachable broker", status: 307, code: "connection" },
] as const;

for (const { fault, status, code } of ADMIN_API_FAULTS) {
  it(`if the admin API ${fault}, a worker still runs but size() rejects with '${code}'`, async (fixture) => {
    const adminUrl = await serve(
      fixture,
      (_, response) => response.writeHead(status, { location: "http://127.0.0.1:2" }).end(),
    );
    const { bq } = fixture.client({}, { ...loginAs("admin"), adminUrl });
    bq.handle(SAMPLE_URN, () => {});
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await bq.consume(ONE_MESSAGE)).handled, 1);
    await assert.rejects(bq.size(fixture.queue), { code });
  });
}

for (const platform of ["deno", "bun", "node"] as const) {
  it(
    `${platform}: a message of 512 KiB is delivered over TLS, and a refused handshake reports its HTTP status`,
    async ({ queue }) => {
      const folder = fileURLToPath(new URL("../../../.out/pulsar-tls/", import.meta.url));
      mkdirSync(folder, { recursive: true });
      writeFileSync(folder + queue, certificates.ca);
      const args = [
        tlsUrl(),
        queue,
        broker().token("admin"),
        broker().token("guest"),
        certificates.ca,
      ];
      const env = platform.startsWith("node") ? { NODE_EXTRA_CA_CERTS: folder + queue } : {};
      // The program prints the length of the text that it received, and then the guest's error.
      assert.match(await runProgram(platform, "tls.ts", args, env), /^524288\n.*answered 403: /);
    },
    absentPlatforms(platform),
  );
}

it("open() rejects with a certificate error if the certificate authority is unknown", async (fixture) => {
  await assert.rejects(fixture.transport({ url: tlsUrl() }), {
    code: "connection",
    message: /certificate/i,
  });
});

it("the edge example publishes from workerd, with its token in a header", async (fixture) => {
  const token = broker().token("admin");
  // A proxy records the handshake. It cuts nothing, because no request matches.
  const proxy = await startProxy(broker().port);
  fixture.onClose(() => proxy.close());
  const requests: string[] = [];
  void proxy.cutAnswer({
    request(chunk): boolean {
      requests.push(new TextDecoder().decode(chunk));
      return false;
    },
  });
  const edge = await startWorkerd("examples/pulsar_edge.ts", {
    PULSAR_URL: `ws://127.0.0.1:${proxy.port}`,
    PULSAR_TOKEN: token,
  });
  fixture.onClose(() => edge.stop());
  const response = await fetch(edge.url, { method: "POST", body: '{"order_id":1042}' });
  assert.equal(response.status, 202, edge.log());
  const { id } = await response.json();
  const [message] = await takeFrames(broker(), "orders", 1, "acknowledge", token);
  const { job, data, meta } = JSON.parse(nativeText(message!));
  assert.equal(job, "urn:babel:orders:created");
  assert.deepEqual(data, { order_id: 1042 });
  assert.equal(meta.id, id);

  const handshake = requests.find((request) => request.includes("/ws/v2/producer/")) ?? "";
  assert.match(handshake, /^authorization: Bearer /im);
  assert.doesNotMatch(handshake, /[?&]token=/);
}, absentWorkerd());
