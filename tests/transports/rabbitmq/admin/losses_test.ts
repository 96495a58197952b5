/**
 * Tests that `diagnose()` reports the settings with which RabbitMQ loses confirmed messages
 * (`diagnose.ts` and `policy_faults.ts` in `transports/rabbitmq/admin/`). Most tests also cause the
 * loss, to show that the report is true. The file also tests the other uses of the management API
 * (`transports/rabbitmq/connecting/management.ts`).
 *
 * A _fault_ is a warning or an error from `diagnose()`. A setting that it could not read is
 * _unchecked_.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { stats } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { rabbitmq } from "@bq/rabbitmq";
import { delayArguments } from "../../../../transports/rabbitmq/publishing/delays.ts";
import { absentRabbitmq, brokerOfFile, startRabbitmq } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import {
  assertFaults,
  faultsOf,
  publishConfirmed,
  uncheckedOf,
  waitForFault,
  waitForLoss,
  withTransports,
} from "../../findings.ts";
import { Admin } from "../admin.ts";

const ignore = await absentRabbitmq({ management: true });
const broker = brokerOfFile(
  ignore,
  () => startRabbitmq({ management: true, conf: ["collect_statistics_interval = 500"] }),
);
const transportWithApi = (): Transport =>
  rabbitmq(`${broker().url}?management_url=${broker().managementUrl}`);

/** Puts `value` at a path of the management API. Without a value, it deletes the resource. */
async function putOrDelete(path: string, value?: object): Promise<void> {
  const response = await fetch(`${broker().managementUrl}/api/${path}`, {
    method: value ? "PUT" : "DELETE",
    headers: {
      authorization: `Basic ${btoa("guest:guest")}`,
      "content-type": "application/json",
      connection: "close",
    },
    body: value ? JSON.stringify(value) : null,
  });
  assert.ok(response.ok, await response.text());
}

/** Runs a test with a transport that has the management API, once the API is ready. */
function it(name: string, run: (transport: Transport, admin: Admin) => Promise<void>): void {
  test(
    name,
    withTransports(async (open) => {
      const transport = await open(transportWithApi());
      await eventually(() => Array.fromAsync(transport.queues!()));
      const admin = await Admin.open(broker().url);
      await run(transport, admin).finally(() => admin.close());
    }),
    { ignore },
  );
}

function setPolicy(queue: string, definition: object, kind = "policies"): Promise<void> {
  return putOrDelete(`${kind}/%2F/${queue}`, {
    pattern: `^${queue}$`,
    definition,
    "apply-to": "queues",
  });
}

it(
  "diagnose() reports a TTL or length limit that deletes messages or dead letters, whether an argument or a policy sets it",
  async (transport, admin) => {
    // Each queue gets 5 messages of 200 bytes, which exceeds both length limits.
    const cases = [
      {
        key: "message-ttl",
        value: 100,
        fault: /deletes messages that have waited in .* for 100 ms/,
      },
      { key: "max-length", value: 2, fault: /exceeds its max-length of 2/ },
      { key: "max-length-bytes", value: 300, fault: /exceeds its max-length-bytes of 300/ },
    ];
    for (const { key, value, fault } of cases) {
      for (const setBy of ["argument", "policies", "operator-policies"]) {
        const queue = `${setBy}-${key}`;
        const limitedQueue = setBy === "policies" ? `${queue}.dlq` : queue;
        if (limitedQueue !== queue) await admin.declare(queue);
        if (setBy !== "argument") await setPolicy(limitedQueue, { [key]: value }, setBy);
        await admin.declare(limitedQueue, setBy === "argument" ? { [`x-${key}`]: value } : {});
        await publishConfirmed(transport, limitedQueue, 5);
        await waitForLoss(transport, limitedQueue, 5);
        await waitForFault(transport, queue, fault);
      }
    }

    // A full queue that rejects publishes deletes nothing, so it has no fault.
    await admin.declare("refusing", { "x-max-length": 2, "x-overflow": "reject-publish" });
    await admin.declare("refusing.dlq");
    await eventually(async () => assert.deepEqual(await uncheckedOf(transport, "refusing"), []));
    assert.deepEqual(await faultsOf(transport, "refusing"), []);
  },
);

it(
  "diagnose() reports an expiring queue and an auto-delete queue, which the broker deletes with their messages",
  async (transport, admin) => {
    await publishConfirmed(transport, "expires", 2);
    await setPolicy("expires", { expires: 3_600_000 });
    await waitForFault(
      transport,
      "expires",
      /^error policies: .*after 3600000 ms without a consumer/m,
    );
    await setPolicy("expires", { expires: 100 });
    await eventually(async () => await admin.count("expires") === null);

    const channel = await admin.channel();
    await channel.assertQueue("auto", { durable: true, autoDelete: true });
    await publishConfirmed(transport, "auto", 2);
    await waitForFault(transport, "auto", /^error policies: .*when its last consumer stops/m);
    await channel.cancel((await channel.consume("auto", () => {})).consumerTag);
    await eventually(async () => await admin.count("auto") === null);
  },
);

it(
  "diagnose() reports an exclusive queue, which the broker deletes with its messages when its connection closes",
  async (transport, admin) => {
    const owner = await Admin.open(broker().url);
    try {
      await (await owner.channel()).assertQueue("own", { durable: true, exclusive: true });
      await admin.put("own", "confirmed", { persistent: true });
      assert.equal(await owner.count("own"), 1);
      await waitForFault(
        transport,
        "own",
        /^error policies: .*the connection that declared it closes/m,
      );
    } finally {
      await owner.close();
    }
    await eventually(async () => await admin.count("own") === null);
  },
);

it(
  "diagnose() reports a delivery limit so low that the broker deletes a message before it can be dead-lettered",
  async (transport, admin) => {
    await setPolicy("limited", { "delivery-limit": 1 });
    await admin.declare("limited", { "x-queue-type": "quorum" });
    await publishConfirmed(transport, "limited", 1);
    await waitForFault(transport, "limited", /^error policies: .*delivery-limit of 1,/m);
    const channel = await admin.channel();
    // The second requeue exceeds the limit of 1.
    for (let n = 0; n < 2; n++) {
      const message = await eventually(() => channel.get("limited"));
      channel.reject(message as never, true);
    }
    await waitForLoss(transport, "limited", 1);
    assert.equal(await channel.get("limited"), false);
  },
);

it(
  "diagnose() reports an expiring delay queue, which the broker deletes with its messages",
  async (transport, admin) => {
    const delayQueue = "late.delay.1000";
    await admin.declare("late");
    await publishConfirmed(transport, delayQueue, 2);
    await setPolicy(delayQueue, { expires: 3_600_000 });
    await waitForFault(transport, "late", /deletes 'late\.delay\.1000' and its messages/);

    // `queues()` omits delay queues.
    const names = await Array.fromAsync(transport.queues!());
    assert.deepEqual(names.filter((name) => name.startsWith("late")), ["late"]);

    await setPolicy(delayQueue, { expires: 100 });
    await eventually(async () => await admin.count(delayQueue) === null);
  },
);

it(
  "diagnose() reports a message-ttl policy only for the delays that it cuts short",
  async (transport, admin) => {
    const oneSecondQueue = "early.delay.001000";
    const oneDayQueue = "early.delay.0086400000";
    await admin.declare("early");
    await admin.declare(oneSecondQueue, delayArguments("early", 1_000, true));
    await admin.declare(oneDayQueue, delayArguments("early", 86_400_000, true));
    for (const delayQueue of [oneSecondQueue, oneDayQueue]) {
      await setPolicy(delayQueue, { "message-ttl": 1_000 });
    }
    const fault = /message-ttl of 1000 ms cuts short the delay of 86400000 ms/;
    await waitForFault(transport, "early", fault);
    await eventually(async () =>
      assertFaults(await uncheckedOf(transport, "early"), /deadLetterQueue/)
    );
    assertFaults(await faultsOf(transport, "early"), fault);

    // The policy releases this message after a second instead of a day.
    await admin.put(oneDayQueue, "tomorrow");
    await eventually(async () => await admin.count("early") === 1);
  },
);

it(
  "diagnose() warns of a stream, even if a size limit hides its type from AMQP",
  async (transport, admin) => {
    await admin.declare("limited", { "x-queue-type": "stream", "x-max-length-bytes": 1e9 });
    await waitForFault(transport, "limited", /^warning policies: 'limited' is a stream, so/m);
  },
);

it(
  "diagnose() reports a stream's max-age, at which the broker deletes old segments",
  async (transport, admin) => {
    const limits = { "x-max-age": "1s", "x-stream-max-segment-size-bytes": 100 };
    await admin.declare("stream", { "x-queue-type": "stream", ...limits });
    await waitForFault(transport, "stream", /max-age of 1s/);
    await eventually(async () => {
      // The broker applies the age when it begins a segment.
      await publishConfirmed(transport, "stream", 1);
      // A consumer that starts while segments are deleted can lose its connection, or get no
      // message. So each try has its own channel, and does not wait for a delivery.
      const channel = await admin.channel();
      await channel.prefetch(1);
      let firstOffset: unknown;
      const { consumerTag } = await channel.consume("stream", (message) => {
        firstOffset ??= message?.properties.headers?.["x-stream-offset"];
      }, { arguments: { "x-stream-offset": "first" } });
      await channel.cancel(consumerTag);
      await channel.close();
      return Number(firstOffset) > 0;
    });
  },
);

it(
  "diagnose() reports a max-queues limit that prevents declaring the dead-letter queue",
  async (transport, admin) => {
    await admin.declare("last");
    await putOrDelete("vhost-limits/%2F/max-queues", { value: 1 });
    try {
      await waitForFault(transport, "last", /^error queueLimit: .*max-queues limit of 1,/m);
      const [outcome] = await transport.publish("last.dlq", [{ body: bytes("record") }]);
      assert.notEqual(outcome?.status, "confirmed");
    } finally {
      await putOrDelete("vhost-limits/%2F/max-queues");
    }
  },
);

it("diagnose() reports a disk alarm and a memory alarm", async (transport, admin) => {
  await admin.declare("alarmed");
  for (const resource of ["disk", "memory"]) {
    const alarm = `{resource_limit, ${resource}, node()}`;
    await broker().ctl("eval", `rabbit_alarm:set_alarm({${alarm}, []}).`);
    try {
      const fault = new RegExp(
        `^error alarms: .*a ${resource}.* alarm, so the broker is blocking`,
        "m",
      );
      await waitForFault(transport, "alarmed", fault);
    } finally {
      await broker().ctl("eval", `rabbit_alarm:clear_alarm(${alarm}).`);
    }
  }
});

it(
  "stats() counts other workers' in-flight messages with the management API, and reports them as unknown without it",
  async (transport, admin) => {
    await publishConfirmed(transport, "held", 3);
    await (await admin.channel()).consume("held", () => {});
    const warnings: string[] = [];
    const createClient = (clientTransport: Transport): BabelQueue =>
      new BabelQueue(clientTransport, {
        onEvent(event) {
          if (event.type === "warning" && event.code === "transport") warnings.push(event.message);
        },
      });
    const managementUrl = broker().managementUrl.replace("//", "//nobody:hunter22@");
    const withApi = createClient(transportWithApi());
    const withoutApi = createClient(rabbitmq(broker().url));
    const wrongApiLogin = createClient(rabbitmq(broker().url, { managementUrl }));
    try {
      await eventually(async () => {
        const row = (await stats(withApi)).find(({ queue }) => queue === "held");
        assert.deepEqual({ ready: row?.ready, inFlight: row?.inFlight, unknown: row?.unknown }, {
          ready: 0,
          inFlight: 3,
          unknown: undefined,
        });
      });

      // The wrong login is used twice, to show that it causes only one warning.
      const cases = [
        { what: "no management API", bq: withoutApi },
        { what: "a wrong login", bq: wrongApiLogin },
        { what: "a wrong login again", bq: wrongApiLogin },
      ];
      for (const { what, bq } of cases) {
        const [held, typo] = await stats(bq, { queues: ["held", "hled"] });
        assert.deepEqual(held!.unknown, ["inFlight"], `${what}: ${JSON.stringify(held)}`);
        assert.equal(held!.missing, undefined, `${what}: ${JSON.stringify(held)}`);
        assert.equal(typo!.missing, true, `${what}: ${JSON.stringify(typo)}`);
        const size = await bq.size("held");
        assert.deepEqual(
          size,
          { ready: 0, delayed: 0, inFlight: 0 },
          `${what}: ${JSON.stringify(size)}`,
        );
      }
      assertFaults(
        warnings,
        /in-flight messages is unknown: .* at http:\/\/127[\d.:]+ denied access/,
      );

      // Listing the queues needs the API too, and so do four checks of `diagnose()`.
      await assert.rejects(stats(wrongApiLogin), {
        code: "unsupported",
        message: /'management' tag/,
      });
      assertFaults(
        await uncheckedOf(withoutApi.transport, "held"),
        /deadLetterQueue: /,
        /policies: .*management_url=/,
        /queueLimit: /,
        /alarms: /,
      );
    } finally {
      await Promise.all([withApi, withoutApi, wrongApiLogin].map((bq) => bq.close()));
    }
  },
);

test(
  "diagnose() reports a non-durable queue, which loses its messages in a broker restart",
  withTransports(async (open) => {
    const beforeRestart = await open(transportWithApi());
    const admin = await Admin.open(broker().url, { keep: true });
    await (await admin.channel()).assertQueue("transient", { durable: false });
    await admin.close();
    await publishConfirmed(beforeRestart, "transient", 1);
    await waitForFault(beforeRestart, "transient", /^error policies: .*is not durable/m);
    await beforeRestart.close();

    await broker().restart();
    await waitForLoss(await open(transportWithApi()), "transient", 1);
  }),
  { ignore },
);

test("rabbitmq() throws for an invalid 'managementUrl', without revealing its password", () => {
  for (
    const managementUrl of [
      "",
      "amqp://a:hunter22@host",
      "host:15672",
      "http://a:hunter22@host?x=1",
    ]
  ) {
    assert.throws(() => rabbitmq({ managementUrl }), (error: Error) => {
      assert.match(error.message, /managementUrl/);
      assert.doesNotMatch(error.message, /hunter22/);
      return true;
    }, `'${managementUrl}' was accepted`);
  }
});
