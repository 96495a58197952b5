/**
 * Each setting with which RabbitMQ loses confirmed messages: the loss, and the finding of `diagnose`. Also the
 * rest of what the management API tells.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { stats } from "@bq/core/operations";
import type { Transport } from "@bq/core/transport";
import { rabbitmq, transportFromUrl } from "@bq/rabbitmq";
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
const managed = (): Transport =>
  transportFromUrl(`${broker().url}?management_url=${broker().managementUrl}`);

async function api(path: string, value?: object): Promise<void> {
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

/** Runs a test with a transport that has the management API, once that answers. */
function it(name: string, run: (transport: Transport, admin: Admin) => Promise<void>): void {
  test(
    name,
    withTransports(async (open) => {
      const transport = await open(managed());
      await eventually(() => Array.fromAsync(transport.queues!()));
      const admin = await Admin.open(broker().url);
      await run(transport, admin).finally(() => admin.close());
    }),
    { ignore },
  );
}

function policy(queue: string, definition: object, kind = "policies"): Promise<void> {
  return api(`${kind}/%2F/${queue}`, { pattern: `^${queue}$`, definition, "apply-to": "queues" });
}

it(
  "arguments and policies delete messages of a queue and of its dead letters",
  async (transport, admin) => {
    const cases: [string, number, RegExp][] = [
      ["message-ttl", 100, /deletes messages that have waited in .* for 100 ms/],
      ["max-length", 2, /exceeds its max-length of 2/],
      ["max-length-bytes", 300, /exceeds its max-length-bytes of 300/],
    ];
    for (const [key, value, fault] of cases) {
      for (const by of ["argument", "policies", "operator-policies"]) {
        const queue = `${by}-${key}`;
        const limited = by === "policies" ? `${queue}.dlq` : queue;
        if (limited !== queue) await admin.declare(queue);
        if (by !== "argument") await policy(limited, { [key]: value }, by);
        await admin.declare(limited, by === "argument" ? { [`x-${key}`]: value } : {});
        await publishConfirmed(transport, limited, 5);
        await waitForLoss(transport, limited, 5);
        await waitForFault(transport, queue, fault);
      }
    }
    await admin.declare("refusing", { "x-max-length": 2, "x-overflow": "reject-publish" });
    await admin.declare("refusing.dlq");
    await eventually(async () => assertFaults(await uncheckedOf(transport, "refusing")));
    assertFaults(await faultsOf(transport, "refusing"));
  },
);

it(
  "a queue that expires, or ends with its consumer, takes its messages along",
  async (transport, admin) => {
    await publishConfirmed(transport, "expires", 2);
    await policy("expires", { expires: 3_600_000 });
    await waitForFault(
      transport,
      "expires",
      /^error policies: .*after 3600000 ms without a consumer/m,
    );
    await policy("expires", { expires: 100 });
    await eventually(async () => await admin.count("expires") === null);

    const channel = await admin.channel();
    await channel.assertQueue("auto", { durable: true, autoDelete: true });
    await publishConfirmed(transport, "auto", 2);
    await waitForFault(transport, "auto", /^error policies: .*when its last consumer stops/m);
    await channel.cancel((await channel.consume("auto", () => {})).consumerTag);
    await eventually(async () => await admin.count("auto") === null);
  },
);

it("an exclusive queue ends with its connection, and takes its messages along", async (
  transport,
  admin,
) => {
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
});

it(
  "a low delivery limit deletes a message before the worker writes its record",
  async (transport, admin) => {
    await policy("limited", { "delivery-limit": 1 });
    await admin.declare("limited", { "x-queue-type": "quorum" });
    await publishConfirmed(transport, "limited", 1);
    await waitForFault(transport, "limited", /^error policies: .*delivery-limit of 1,/m);
    const channel = await admin.channel();
    for (let n = 0; n < 2; n++) {
      channel.reject(
        await eventually(() => channel.get("limited")) as never,
        true,
      );
    }
    await waitForLoss(transport, "limited", 1);
    assert.equal(await channel.get("limited"), false);
  },
);

it("a delay queue that expires deletes the messages that wait in it", async (transport, admin) => {
  const waiting = "late.delay.1000";
  await admin.declare("late");
  await publishConfirmed(transport, waiting, 2);
  await policy(waiting, { expires: 3_600_000 });
  await waitForFault(transport, "late", /deletes 'late\.delay\.1000' and its messages/);
  const names = await Array.fromAsync(transport.queues!());
  assert.deepEqual(names.filter((name) => name.startsWith("late")), ["late"]);
  await policy(waiting, { expires: 100 });
  await eventually(async () => await admin.count(waiting) === null);
});

it("a message-ttl policy cuts short the delays that are longer", async (transport, admin) => {
  const [second, day] = ["early.delay.001000", "early.delay.0086400000"];
  await admin.declare("early");
  await admin.declare(second, delayArguments("early", 1_000, true));
  await admin.declare(day, delayArguments("early", 86_400_000, true));
  for (const waiting of [second, day]) await policy(waiting, { "message-ttl": 1_000 });
  const fault = /message-ttl of 1000 ms cuts short the delay of 86400000 ms/;
  await waitForFault(transport, "early", fault);
  await eventually(async () =>
    assertFaults(await uncheckedOf(transport, "early"), /deadLetterQueue/)
  );
  assertFaults(await faultsOf(transport, "early"), fault);
  await admin.put(day, "tomorrow");
  await eventually(async () => await admin.count("early") === 1);
});

it("a worker on a stream skips the messages from before its start", async (transport, admin) => {
  await admin.declare("skipped", { "x-queue-type": "stream" });
  await admin.put("skipped", "earlier");
  const { signal: receiving } = new AbortController();
  const subscription = await transport.subscribe("skipped", { prefetch: 1, receiving, lost() {} });
  await admin.put("skipped", "later");
  const [first] = await subscription.receive(1, 30_000);
  assert.equal(new TextDecoder().decode(first!.body), "later");
  await subscription.close();
});

it("a stream deletes its old segments", async (transport, admin) => {
  const limits = { "x-max-age": "1s", "x-stream-max-segment-size-bytes": 100 };
  await admin.declare("stream", { "x-queue-type": "stream", ...limits });
  await waitForFault(transport, "stream", /max-age of 1s/);
  await eventually(async () => {
    // The broker applies the age when it begins a segment.
    await publishConfirmed(transport, "stream", 1);
    // A consumer that starts while segments are deleted can lose its connection, or get no message.
    // So each try has its own channel, and does not wait for a delivery.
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
});

it("max-queues keeps a dead-letter queue from being declared", async (transport, admin) => {
  await admin.declare("last");
  await api("vhost-limits/%2F/max-queues", { value: 1 });
  try {
    await waitForFault(transport, "last", /^error queueLimit: .*max-queues limit of 1,/m);
    const [outcome] = await transport.publish("last.dlq", [{ body: bytes("record") }]);
    assert.notEqual(outcome?.status, "confirmed");
  } finally {
    await api("vhost-limits/%2F/max-queues");
  }
});

it("a disk alarm and a memory alarm are named", async (transport, admin) => {
  await admin.declare("alarmed");
  for (const resource of ["disk", "memory"]) {
    const alarm = `{resource_limit, ${resource}, node()}`;
    await broker().ctl("eval", `rabbit_alarm:set_alarm({${alarm}, []}).`);
    try {
      const named = new RegExp(
        `^error alarms: .*a ${resource}.* alarm, so the broker is blocking`,
        "m",
      );
      await waitForFault(transport, "alarmed", named);
    } finally {
      await broker().ctl("eval", `rabbit_alarm:clear_alarm(${alarm}).`);
    }
  }
});

it(
  "what other workers hold is counted with the management API, and else unknown",
  async (transport, admin) => {
    await publishConfirmed(transport, "held", 3);
    await (await admin.channel()).consume("held", () => {});
    const warnings: string[] = [];
    const client = (of: Transport): BabelQueue =>
      new BabelQueue(of, {
        onEvent: (event) =>
          void (event.type === "warning" && event.code === "transport" &&
            warnings.push(event.message)),
      });
    const managementUrl = broker().managementUrl.replace("//", "//nobody:hunter22@");
    const [knowing, plain, refused] = [
      managed(),
      rabbitmq(broker().url),
      rabbitmq(broker().url, { managementUrl }),
    ]
      .map(client) as [BabelQueue, BabelQueue, BabelQueue];
    try {
      await eventually(async () => {
        const row = (await stats(knowing)).find(({ queue }) => queue === "held");
        assert.deepEqual([row?.ready, row?.inFlight, row?.unknown], [0, 3, undefined]);
      });
      for (const bq of [plain, refused, refused]) {
        const [held, typo] = await stats(bq, { queues: ["held", "hled"] });
        assert.deepEqual([held!.unknown, held!.missing, typo!.missing], [
          ["inFlight"],
          undefined,
          true,
        ]);
        assert.deepEqual(await bq.size("held"), { ready: 0, delayed: 0, inFlight: 0 });
      }
      assertFaults(
        warnings,
        /in-flight messages is unknown: .* at http:\/\/127[\d.:]+ denied access/,
      );
      await assert.rejects(stats(refused), { code: "unsupported", message: /'management' tag/ });
      assertFaults(
        await uncheckedOf(plain.transport, "held"),
        /deadLetterQueue: /,
        /policies: .*management_url=/,
        /queueLimit: /,
        /alarms: /,
      );
    } finally {
      await Promise.all([knowing, plain, refused].map((bq) => bq.close()));
    }
  },
);

test(
  "a restart deletes a queue that is not durable",
  withTransports(async (open) => {
    const before = await open(managed());
    const admin = await Admin.open(broker().url, { keep: true });
    await (await admin.channel()).assertQueue("transient", { durable: false });
    await admin.close();
    await publishConfirmed(before, "transient", 1);
    await waitForFault(before, "transient", /^error policies: .*is not durable/m);
    await before.close();
    await broker().restart();
    await waitForLoss(await open(managed()), "transient", 1);
  }),
  { ignore },
);

test("a managementUrl that cannot be used is refused, without its password", () => {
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
      return !error.message.includes("hunter22");
    });
  }
});
