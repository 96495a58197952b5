/**
 * Tests that `diagnose()` reports the settings with which Artemis loses confirmed messages
 * (`transports/artemis/admin/loss_faults.ts` and `diagnose.ts`).
 *
 * A _fault_ is a warning or an error from `diagnose()`. Where possible, a test also shows that the
 * broker really loses the messages.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { artemis } from "@bq/artemis";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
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
import { withPeer } from "../harness.ts";

const ignore = await absentArtemis({ own: true });
const broker = brokerOfFile(ignore, () => startArtemis({ own: true }));

function manage(operation: string, ...parameters: unknown[]): Promise<unknown> {
  return withPeer(broker().port, (peer) => peer.manage("broker", operation, ...parameters));
}

/** Settings that lose messages, and the fault that `diagnose()` must report for them. */
interface LossCase {
  readonly settings: object;
  readonly fault: RegExp;
}

const TWO_MESSAGE_LIMIT = { maxSizeMessages: 2, maxSizeBytes: -1 };
const ADDRESS_CASES: readonly LossCase[] = [
  { settings: { expiryDelay: 100 }, fault: /deletes messages .* 100 ms; set expiry-delay/ },
  { settings: { maxExpiryDelay: 100 }, fault: /set max-expiry-delay/ },
  { settings: { minExpiryDelay: 100 }, fault: /set min-expiry-delay/ },
  {
    settings: {
      autoDeleteQueues: true,
      autoDeleteQueuesMessageCount: -1,
      autoDeleteQueuesSkipUsageCheck: true,
    },
    fault: /and all its messages when the queue has no consumers/,
  },
  { settings: { defaultPurgeOnNoConsumers: true }, fault: /default-purge-on-no-consumers/ },
  { settings: { defaultRingSize: 2 }, fault: /only the last 2 messages/ },
  {
    settings: { defaultLastValueKey: "shop" },
    fault: /only the last message .* for each value of 'shop'/,
  },
  {
    settings: { ...TWO_MESSAGE_LIMIT, addressFullMessagePolicy: "DROP" },
    fault: /set address-full-policy/,
  },
  {
    settings: { ...TWO_MESSAGE_LIMIT, pageLimitMessages: 2, pageFullMessagePolicy: "DROP" },
    fault: /set page-full-policy/,
  },
];
const QUEUE_CASES: readonly LossCase[] = [
  { settings: { "ring-size": 2 }, fault: /only the last 2 messages/ },
  { settings: { "purge-on-no-consumers": true }, fault: /deletes all messages/ },
  { settings: { "filter-string": "shop = 'other'" }, fault: /only messages that match the filter/ },
  { settings: { enabled: false }, fault: /is disabled/ },
];

function createQueue(name: string, settings: object): Promise<unknown> {
  const queue = { name, address: name, "routing-type": "ANYCAST", ...settings };
  return manage("createQueue", JSON.stringify(queue));
}

test(
  "diagnose() reports each address or queue setting that loses confirmed messages",
  withTransports(async (open) => {
    const transport = await open(artemis(broker().url));
    const faultByQueue = new Map<string, RegExp>();
    for (const [index, { settings, fault }] of ADDRESS_CASES.entries()) {
      await manage("addAddressSettings", `address${index}`, JSON.stringify(settings));
      faultByQueue.set(`address${index}`, fault);
      // The fault is reported even before the queue exists.
      await waitForFault(transport, `address${index}`, fault);
    }
    for (const [index, { settings, fault }] of QUEUE_CASES.entries()) {
      await createQueue(`queue${index}`, settings);
      faultByQueue.set(`queue${index}`, fault);
    }

    // Ten messages exceed the limits of 2. They share one last-value key, and fail the filter.
    for (const queue of faultByQueue.keys()) {
      await publishConfirmed(transport, queue, 10, { headers: { shop: "7" } });
    }
    for (const [queue, fault] of faultByQueue) {
      await waitForLoss(transport, queue, 10).catch(() =>
        assert.fail(`'${queue}' lost no message (${fault})`)
      );
      await waitForFault(transport, queue, fault);
    }
  }),
  { ignore },
);

test(
  "diagnose() reports a dead-letter queue that the broker will not create, and nothing reaches it",
  withTransports(async (open) => {
    const transport = await open(artemis(broker().url));
    for (const setting of ["autoCreateQueues", "autoCreateAddresses"]) {
      await publishConfirmed(transport, setting, 1);
      assertFaults(
        await uncheckedOf(transport, setting),
        /whether workers have permission to create/,
      );

      await manage("addAddressSettings", `${setting}.dlq`, JSON.stringify({ [setting]: false }));
      assertFaults(
        await faultsOf(transport, setting),
        /^error deadLetterQueue: .*will not create it/,
      );
      await transport.publish(`${setting}.dlq`, [{ body: bytes("record") }]);
      const size = await transport.size!(`${setting}.dlq`, { gaps: true });
      assert.deepEqual(size, { ready: 0, delayed: 0, inFlight: 0, missing: true });
    }
  }),
  { ignore },
);

// This checks only the fault, because neither a restart nor a reload makes the embedded test broker
// delete the queue.
test(
  "diagnose() warns of a queue that a reload of broker.xml could delete",
  withTransports(async (open) => {
    const transport = await open(artemis(broker().url));
    for (const setting of ["configDeleteQueues", "configDeleteAddresses"]) {
      await manage("addAddressSettings", setting, JSON.stringify({ [setting]: "FORCE" }));
      await createQueue(setting, { "configuration-managed": true });
      await waitForFault(transport, setting, /^warning queue: .*broker\.xml/m);
    }
  }),
  { ignore },
);

test(
  "diagnose() reports a non-durable queue, and a restart loses its message",
  withTransports(async (open) => {
    const beforeRestart = await open(artemis(broker().url));
    await createQueue("transient", { durable: false });
    await publishConfirmed(beforeRestart, "transient", 1);
    await waitForFault(beforeRestart, "transient", /^error queue: .*on restart/m);
    await beforeRestart.close();
    await broker().restart();
    await waitForLoss(await open(artemis(broker().url)), "transient", 1);
  }),
  { ignore },
);

test("diagnose() reports disabled persistence, and a restart loses every message", async () => {
  const ownBroker = await startArtemis({ persistent: false });
  await withTransports(async (open) => {
    const beforeRestart = await open(artemis(ownBroker.url));
    await publishConfirmed(beforeRestart, "orders", 2);
    assert.equal((await beforeRestart.size!("orders")).ready, 2);
    await waitForFault(beforeRestart, "orders", /^error persistence: .*only in memory/m);
    await beforeRestart.close();
    await ownBroker.restart();
    await waitForLoss(await open(artemis(ownBroker.url)), "orders", 1);
  })().finally(() => ownBroker.stop());
}, { ignore, timeoutMs: 300_000 });

test(
  "diagnose() reports disk-full-policy DROP, and a full disk loses confirmed messages",
  async () => {
    // With a limit of 0%, the disk always counts as full.
    const ownBroker = await startArtemis({ maxDiskUsage: 0 });
    await withTransports(async (open) => {
      const settings = JSON.stringify({ diskFullMessagePolicy: "DROP" });
      await withPeer(
        ownBroker.port,
        (peer) => peer.manage("broker", "addAddressSettings", "q", settings),
      );
      const transport = await open(artemis(ownBroker.url));
      await waitForFault(transport, "q", /^error queue: .*set disk-full-policy/m);
      // The broker checks its disk usage only periodically, so repeat until it drops the messages.
      await eventually(async () => {
        const { ready } = await transport.size!("q");
        await publishConfirmed(transport, "q", 3);
        assert.equal((await transport.size!("q")).ready, ready);
      });
    })().finally(() => ownBroker.stop());
  },
  { ignore, timeoutMs: 300_000 },
);
