/**
 * A broker with token authentication and TLS: logins, rotation, permissions, and a publish from workerd.
 * Contract: P19.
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
      // A change of permissions disconnects the producers of the WebSocket service, which then sends again.
      settings: { authenticationRefreshCheckSeconds: "1", brokerDeduplicationEnabled: "true" },
    }),
);
const ONE = { maxMessages: 1, waitMs: 30_000 } as const;

function it(title: string, work: (fixture: Fixture) => Promise<void>, skip = false): void {
  test(title, () => withFixture(broker().url, work), { ignore: ignore || skip });
}

const login = (role: string): PulsarOptions => ({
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
    assert.equal((await bq.consume(ONE)).handled, 1);
  });
}

it("a wrong or missing token is fatal at the first connect", async (fixture) => {
  const credentials = { password: broker().token("admin").replace(/\.[^.]*$/, ".AAAA") };
  for (
    const options of [{}, { credentials }, {
      credentials: () => credentials,
      tokenIn: "query",
    }] as const
  ) {
    await assert.rejects(fixture.client({}, options).bq.connect(), {
      code: "connection",
      fatal: true,
      message: "Cannot connect to Pulsar: the broker answered 401: it does not accept the token",
    });
  }
});

it("a token is rotated under load: no message is lost, and no event contains a token", async (fixture) => {
  const proxy = await startProxy(broker().port);
  fixture.onClose(() => proxy.close());
  const tokens = [broker().token("admin")];
  const { bq, seen } = fixture.client({ concurrency: 8 }, {
    url: `ws://127.0.0.1:${proxy.port}`,
    tokenIn: "query",
    credentials: () => ({ password: tokens.at(-1)! }),
  });
  const [handled, confirmed] = [new Set<unknown>(), new Set<unknown>()];
  bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
  const run = bq.run();
  const errors: { code: string }[] = [];
  let rotating = true;
  fixture.onClose(() => rotating = false);
  const publishing = (async () => {
    for (let n = 0; rotating; n++) {
      await bq.publish(SAMPLE_URN, { n }, { timeoutMs: 120_000 }).then(
        () => confirmed.add(n),
        (error) => errors.push(error),
      );
    }
  })();
  const refusals = (): number =>
    seen.of("receiveFailed").filter(({ error }) => /answered 401/.test(error.message)).length;
  await eventually(() => handled.size > 20);
  for (let rotation = 1; rotation <= 3; rotation++) {
    // The function returns an expired token first, as when the new one is late.
    const before = refusals();
    tokens.push(broker().token("admin", Date.now() - 3_600_000));
    proxy.cut();
    await eventually(() => refusals() > before);
    const goal = confirmed.size + 20;
    tokens.push(broker().token("admin", Date.now() + rotation * 3_600_000));
    await eventually(() => handled.size > goal);
  }
  rotating = false;
  await publishing;
  await eventually(() => [...confirmed].every((n) => handled.has(n)));
  await bq.close();
  await run;
  assert.deepEqual(errors.filter(({ code }) => code !== "publish_uncertain"), []);
  const texts = inspect([seen.events, errors], { depth: 9, maxArrayLength: null });
  assert.ok(tokens.every((token) => !texts.includes(token)));
});

it("a missing permission and a missing namespace become fatal, with their reasons", async (fixture) => {
  const rows = [
    [login("guest"), /answered 403: the token's role may not do that/],
    [{ ...login("admin"), namespace: "nowhere" }, /answered 404: the namespace or topic does not/],
  ] as const;
  await Promise.all(rows.flatMap(([options, message]) => {
    const { bq } = fixture.client({}, options);
    return [bq.run(), bq.publish(SAMPLE_URN, {}, { timeoutMs: 90_000 })].map((call) =>
      assert.rejects(call, { code: "connection", fatal: true, message })
    );
  }));
});

it("a role that may only write to the dead-letter queue writes the record, with a warning", async (fixture) => {
  const place = { ...fixture.place, adminToken: broker().token("admin") };
  for (
    const [queue, actions] of [[fixture.queue, ["produce", "consume"]], [fixture.dead, [
      "produce",
    ]]] as const
  ) {
    await callAdminApi(place, "PUT", topicPath(queue));
    await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/worker`, actions);
  }
  const { bq, seen } = fixture.client({ deadLetter: true }, login("worker"));
  await bq.publishRaw(fixture.queue, bytes("not json"));
  assert.equal((await bq.consume(ONE)).deadLettered, 1);
  const warning = seen.of("warning").find(({ code }) => code === "retention");
  assert.match(`${warning?.message}`, /does not have permission to subscribe to '.*\.dlq'/);
});

it("a publisher needs 'produce', and a worker and a tool 'consume'", async (fixture) => {
  const { queue } = fixture;
  const place = { ...fixture.place, adminToken: broker().token("admin") };
  await callAdminApi(place, "PUT", topicPath(queue));
  await callAdminApi(place, "PUT", `${topicPath(queue)}/subscription/babelqueue`);
  await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/writer`, ["produce"]);
  await callAdminApi(place, "POST", `${topicPath(queue)}/permissions/reader`, ["consume"]);
  await fixture.client({}, login("writer")).bq.publish(SAMPLE_URN, {});
  await assert.rejects(fixture.client({}, login("guest")).bq.size(queue), /answered 403/);
  const { bq } = fixture.client({}, login("reader"));
  assert.equal((await bq.size(queue)).ready, 1);
  assert.equal((await Array.fromAsync(bq.peek(queue))).length, 1);
  await assert.rejects(
    Array.fromAsync((await fixture.transport(login("reader"))).queues!()),
    /answered 40[13]/,
  );
  bq.handle(SAMPLE_URN, () => {});
  assert.equal((await bq.consume(ONE)).handled, 1);
});

it(
  "the native client renews a token that expires, and warns that the process stays",
  async ({ queue }) => {
    const addon = await pulsarAddon();
    const expiresAtMs = Date.now() + 20_000;
    const tokens = [broker().token("admin", expiresAtMs), broker().token("admin")];
    const args = [addon, broker().binaryUrl, queue, `${expiresAtMs}`, ...tokens];
    const env = { LD_LIBRARY_PATH: `${addon}/../../lib` };
    assert.match(
      await runProgram("node24", "native_token.ts", args, env),
      /the process will not exit by itself.*^handled 2$/ms,
    );
  },
  ignore || await absent("pulsar-client", pulsarAddon),
);

it("the token follows a redirect to the broker that owns the topic", async (fixture) => {
  const adminUrl = await serve(
    fixture,
    ({ url }, response) => response.writeHead(307, { location: broker().adminUrl + url }).end(),
  );
  const { bq } = fixture.client({}, { ...login("admin"), adminUrl });
  await bq.publish(SAMPLE_URN, {});
  assert.equal((await bq.size(fixture.queue)).ready, 1);
});

for (
  const [fault, status, code] of [["refuses requests", 403, "unsupported"], [
    "redirects to an unreachable broker",
    307,
    "connection",
  ]] as const
) {
  it(`a worker runs when the HTTP interface ${fault}, and size fails`, async (fixture) => {
    const adminUrl = await serve(
      fixture,
      (_, response) => response.writeHead(status, { location: "http://127.0.0.1:2" }).end(),
    );
    const { bq } = fixture.client({}, { ...login("admin"), adminUrl });
    bq.handle(SAMPLE_URN, () => {});
    await bq.publish(SAMPLE_URN, {});
    assert.equal((await bq.consume(ONE)).handled, 1);
    await assert.rejects(bq.size(fixture.queue), { code });
  });
}

for (const platform of ["deno", "bun", "node22", "node24"] as const) {
  it(
    `${platform}: half a megabyte travels over TLS, and a refused handshake has its status`,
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
      assert.match(await runProgram(platform, "tls.ts", args, env), /^524288\n.*answered 403: /);
    },
    absentPlatforms(platform),
  );
}

it("an unknown certificate authority is an error that names the certificate", async (fixture) => {
  await assert.rejects(fixture.transport({ url: tlsUrl() }), {
    code: "connection",
    message: /certificate/i,
  });
});

it("the edge example publishes from workerd", async (fixture) => {
  const token = broker().token("admin");
  const edge = await startWorkerd("examples/pulsar_edge.ts", {
    PULSAR_URL: broker().url,
    PULSAR_TOKEN: token,
  });
  fixture.onClose(() => edge.stop());
  const response = await fetch(edge.url, { method: "POST", body: '{"order_id":1042}' });
  assert.equal(response.status, 202, edge.log());
  const { id } = await response.json();
  const [message] = await takeFrames(broker(), "orders", 1, "acknowledge", token);
  const { job, data, meta } = JSON.parse(nativeText(message!));
  assert.deepEqual([job, data, meta.id], ["urn:babel:orders:created", { order_id: 1042 }, id]);
}, absentWorkerd());
