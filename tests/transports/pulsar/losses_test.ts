/**
 * Each setting with which Pulsar loses confirmed messages: the loss, and the finding of `diagnose`.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { Transport } from "@bq/core/transport";
import { transportFromUrl } from "@bq/pulsar";
import { absentPulsar, brokerOfFile, startPulsar } from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import {
  assertFaults,
  faultsOf,
  type Open,
  publishConfirmed,
  uncheckedOf,
  waitForFault,
  waitForLoss,
  withTransports,
} from "../findings.ts";

/** The broker applies its policies as often as it can. A quota evicts only whole ledgers. */
const settings = {
  messageExpiryCheckIntervalInMinutes: "1",
  subscriptionExpiryCheckIntervalInMinutes: "1",
  backlogQuotaCheckIntervalInSeconds: "1",
  brokerDeleteInactiveTopicsEnabled: "true",
  brokerDeleteInactiveTopicsMaxInactiveDurationSeconds: "3600",
  brokerDeleteInactiveTopicsFrequencySeconds: "1",
  managedLedgerMaxEntriesPerLedger: "2",
  managedLedgerMinLedgerRolloverTimeMinutes: "0",
};
const ignore = await absentPulsar({ settings });
const broker = brokerOfFile(ignore, () => startPulsar({ settings }));

async function call(method: string, path: string, body?: unknown): Promise<Response> {
  const response = await fetch(`http://127.0.0.1:${broker().port}/admin/v2/${path}`, {
    method,
    headers: { "content-type": "application/json", connection: "close" },
    body: body === undefined ? null : JSON.stringify(body),
  });
  await response.text();
  return response;
}

/** Makes a namespace with the queue `q` and its subscription, and returns a transport on it. */
async function space(open: Open, name: string): Promise<Transport> {
  assert.ok((await call("PUT", `namespaces/public/${name}`)).ok);
  assert.ok((await call("PUT", `persistent/public/${name}/q/subscription/babelqueue`)).ok);
  return await open(transportFromUrl(`${broker().url}?namespace=${name}`));
}

async function set(name: string, policy: string, value: unknown): Promise<void> {
  assert.equal((await call("POST", `namespaces/public/${name}/${policy}`, value)).status, 204);
}

test(
  "a TTL, a backlog quota and the expiry of a subscription delete messages",
  withTransports(async (open) => {
    const [ttl, quota, expiry] = [
      await space(open, "ttl"),
      await space(open, "quota"),
      await space(open, "expiry"),
    ];
    assertFaults([...await faultsOf(ttl, "q"), ...await uncheckedOf(ttl, "q")]);
    for (const transport of [expiry, ttl, quota]) await publishConfirmed(transport, "q", 10);
    await set("expiry", "subscriptionExpirationTime", 1);
    await set("ttl", "messageTTL", 1);
    await set("quota", "backlogQuota", {
      limitSize: 300,
      limitTime: -1,
      policy: "consumer_backlog_eviction",
    });
    await waitForFault(expiry, "q", /^error policies: .*after 1 min without a consumer/m);
    await waitForFault(ttl, "q", /^warning policies: .*have waited 1 s/m);
    await waitForFault(quota, "q", /^warning policies: .*backlog quota/m);
    await waitForLoss(quota, "q", 10);
    await waitForLoss(ttl, "q", 10);
    await eventually(
      async () => (await faultsOf(expiry, "q")).some((fault) => /has no subscription/.test(fault)),
      { timeoutMs: 180_000 },
    );
  }),
  { ignore, timeoutMs: 400_000 },
);

test(
  "an inactive topic is deleted with its subscription",
  withTransports(async (open) => {
    const transport = await space(open, "inactive");
    const policy = {
      inactiveTopicDeleteMode: "delete_when_subscriptions_caught_up",
      deleteWhileInactive: true,
    };
    await set("inactive", "inactiveTopicPolicies", {
      ...policy,
      maxInactiveDurationSeconds: 3_600,
    });
    await waitForFault(
      transport,
      "q",
      /^warning policies: .*when the topic is empty and inactive/m,
    );
    await set("inactive", "inactiveTopicPolicies", { ...policy, maxInactiveDurationSeconds: 1 });
    await eventually(async () => (await transport.size!("q", { gaps: true })).missing === true);
  }),
  { ignore },
);

test(
  "three policies keep a dead-letter queue from being made",
  withTransports(async (open) => {
    const cases: [string, unknown, RegExp][] = [
      [
        "autoTopicCreation",
        { allowAutoTopicCreation: false },
        /automatic topic creation is disabled/,
      ],
      [
        "autoSubscriptionCreation",
        { allowAutoSubscriptionCreation: false },
        /automatic subscription creation is disabled/,
      ],
      ["maxTopicsPerNamespace", 1, /has reached its topic limit of 1/],
    ];
    for (const [policy, value, fault] of cases) {
      const transport = await space(open, policy);
      await set(policy, policy, value);
      await waitForFault(transport, "q", fault);
      const { signal: receiving } = new AbortController();
      const dead = transport.policy.deadLetterQueue("q");
      await assert.rejects(transport.subscribe(dead, { prefetch: 1, receiving, lost: () => {} }));
    }
  }),
  { ignore },
);
