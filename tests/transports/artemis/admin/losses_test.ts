/**
 * Each setting with which Artemis loses confirmed messages: the loss, and the finding of `diagnose`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { transportFromUrl } from "@bq/artemis";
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

const FULL = { maxSizeMessages: 2, maxSizeBytes: -1 };
const OF_ADDRESS: readonly (readonly [object, RegExp])[] = [
  [{ expiryDelay: 100 }, /deletes messages .* 100 ms; set expiry-delay/],
  [{ maxExpiryDelay: 100 }, /set max-expiry-delay/],
  [{ minExpiryDelay: 100 }, /set min-expiry-delay/],
  [{
    autoDeleteQueues: true,
    autoDeleteQueuesMessageCount: -1,
    autoDeleteQueuesSkipUsageCheck: true,
  }, /and all its messages when the queue has no consumers/],
  [{ defaultPurgeOnNoConsumers: true }, /default-purge-on-no-consumers/],
  [{ defaultRingSize: 2 }, /only the last 2 messages/],
  [{ defaultLastValueKey: "shop" }, /only the last message .* for each value of 'shop'/],
  [{ ...FULL, addressFullMessagePolicy: "DROP" }, /set address-full-policy/],
  [{ ...FULL, pageLimitMessages: 2, pageFullMessagePolicy: "DROP" }, /set page-full-policy/],
];
const OF_QUEUE: readonly (readonly [object, RegExp])[] = [
  [{ "ring-size": 2 }, /only the last 2 messages/],
  [{ "purge-on-no-consumers": true }, /deletes all messages/],
  [{ "filter-string": "shop = 'other'" }, /only messages that match the filter/],
  [{ enabled: false }, /is disabled/],
];

function create(name: string, settings: object): Promise<unknown> {
  const queue = { name, address: name, "routing-type": "ANYCAST", ...settings };
  return manage("createQueue", JSON.stringify(queue));
}

test(
  "settings of an address and of a queue delete confirmed messages",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
    const faults = new Map<string, RegExp>();
    for (const [index, [settings, fault]] of OF_ADDRESS.entries()) {
      await manage("addAddressSettings", `address${index}`, JSON.stringify(settings));
      faults.set(`address${index}`, fault);
      // Before the queue exists.
      await waitForFault(transport, `address${index}`, fault);
    }
    for (const [index, [settings, fault]] of OF_QUEUE.entries()) {
      await create(`queue${index}`, settings);
      faults.set(`queue${index}`, fault);
    }
    for (const queue of faults.keys()) {
      await publishConfirmed(transport, queue, 10, { headers: { shop: "7" } });
    }
    for (const [queue, fault] of faults) {
      await waitForLoss(transport, queue, 10).catch(() => assert.fail(`no loss with ${fault}`));
      await waitForFault(transport, queue, fault);
    }
  }),
  { ignore },
);

test(
  "a dead-letter queue that the broker does not create takes no record",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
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

// Only the finding: neither a restart nor a reload makes this embedded broker delete the queue.
test(
  "a queue that a reload of broker.xml would delete is a fault",
  withTransports(async (open) => {
    const transport = await open(transportFromUrl(broker().url));
    for (const setting of ["configDeleteQueues", "configDeleteAddresses"]) {
      await manage("addAddressSettings", setting, JSON.stringify({ [setting]: "FORCE" }));
      await create(setting, { "configuration-managed": true });
      await waitForFault(transport, setting, /^warning queue: .*broker\.xml/m);
    }
  }),
  { ignore },
);

test(
  "a restart deletes a queue that is not durable",
  withTransports(async (open) => {
    const before = await open(transportFromUrl(broker().url));
    await create("transient", { durable: false });
    await publishConfirmed(before, "transient", 1);
    await waitForFault(before, "transient", /^error queue: .*on restart/m);
    await before.close();
    await broker().restart();
    await waitForLoss(await open(transportFromUrl(broker().url)), "transient", 1);
  }),
  { ignore },
);

test("without persistence a restart deletes every message", async () => {
  const own = await startArtemis({ persistent: false });
  await withTransports(async (open) => {
    const before = await open(transportFromUrl(own.url));
    await publishConfirmed(before, "orders", 2);
    assert.equal((await before.size!("orders")).ready, 2);
    await waitForFault(before, "orders", /^error persistence: .*only in memory/m);
    await before.close();
    await own.restart();
    await waitForLoss(await open(transportFromUrl(own.url)), "orders", 1);
  })().finally(() => own.stop());
}, { ignore, timeoutMs: 300_000 });

test("at its disk limit the policy DROP deletes confirmed messages", async () => {
  const own = await startArtemis({ maxDiskUsage: 0 });
  await withTransports(async (open) => {
    const settings = JSON.stringify({ diskFullMessagePolicy: "DROP" });
    await withPeer(own.port, (peer) => peer.manage("broker", "addAddressSettings", "q", settings));
    const transport = await open(transportFromUrl(own.url));
    await waitForFault(transport, "q", /^error queue: .*set disk-full-policy/m);
    // The broker measures its disk from time to time.
    await eventually(async () => {
      const { ready } = await transport.size!("q");
      await publishConfirmed(transport, "q", 3);
      assert.equal((await transport.size!("q")).ready, ready);
    });
  })().finally(() => own.stop());
}, { ignore, timeoutMs: 300_000 });
