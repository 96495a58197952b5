/**
 * Tests the Pulsar policies that can lose confirmed messages
 * (`transports/pulsar/admin/policy_faults.ts`).
 *
 * Each policy is set on its own namespace. The tests check both that `diagnose()` reports the
 * policy as a _fault_ (a warning or an error), and that the broker really behaves as reported.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { Transport } from "@bq/core/transport";
import { pulsar } from "@bq/pulsar";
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

async function adminRequest(method: string, path: string, body?: unknown): Promise<Response> {
  const response = await fetch(`http://127.0.0.1:${broker().port}/admin/v2/${path}`, {
    method,
    headers: { "content-type": "application/json", connection: "close" },
    body: body === undefined ? null : JSON.stringify(body),
  });
  await response.text();
  return response;
}

/** Creates a namespace with the queue `q` and its subscription, and returns a transport on it. */
async function createNamespace(open: Open, name: string): Promise<Transport> {
  const namespace = await adminRequest("PUT", `namespaces/public/${name}`);
  assert.ok(namespace.ok, `creating the namespace '${name}' returned ${namespace.status}`);
  const subscription = await adminRequest(
    "PUT",
    `persistent/public/${name}/q/subscription/babelqueue`,
  );
  assert.ok(
    subscription.ok,
    `creating a subscription in '${name}' returned ${subscription.status}`,
  );
  return await open(pulsar(`${broker().url}?namespace=${name}`));
}

async function setPolicy(namespace: string, policy: string, value: unknown): Promise<void> {
  const { status } = await adminRequest("POST", `namespaces/public/${namespace}/${policy}`, value);
  assert.equal(status, 204, `setting '${policy}' returned ${status}`);
}

test(
  "a TTL, a backlog quota and subscription expiry each delete messages, and diagnose() reports them",
  withTransports(async (open) => {
    const ttl = await createNamespace(open, "ttl");
    const quota = await createNamespace(open, "quota");
    const expiry = await createNamespace(open, "expiry");
    // With the default policies, every check runs and finds no fault.
    assertFaults([...await faultsOf(ttl, "q"), ...await uncheckedOf(ttl, "q")]);
    for (const transport of [expiry, ttl, quota]) await publishConfirmed(transport, "q", 10);

    // The expiry is in minutes and the TTL in seconds. Ten messages of 200 bytes exceed the quota.
    await setPolicy("expiry", "subscriptionExpirationTime", 1);
    await setPolicy("ttl", "messageTTL", 1);
    await setPolicy("quota", "backlogQuota", {
      limitSize: 300,
      limitTime: -1,
      policy: "consumer_backlog_eviction",
    });
    await waitForFault(expiry, "q", /^error policies: .*after 1 min without a consumer/m);
    await waitForFault(ttl, "q", /^warning policies: .*have waited 1 s/m);
    await waitForFault(quota, "q", /^warning policies: .*backlog quota/m);

    // The broker deletes messages although nobody has consumed them.
    await waitForLoss(quota, "q", 10);
    await waitForLoss(ttl, "q", 10);
    await eventually(
      async () => assert.match((await faultsOf(expiry, "q")).join("\n"), /has no subscription/),
      { timeoutMs: 180_000 },
    );
  }),
  { ignore, timeoutMs: 400_000 },
);

test(
  "an inactive topic policy deletes a topic that has a subscription, and diagnose() warns of it",
  withTransports(async (open) => {
    const transport = await createNamespace(open, "inactive");
    const policy = {
      inactiveTopicDeleteMode: "delete_when_subscriptions_caught_up",
      deleteWhileInactive: true,
    };
    // With a limit of an hour, the topic still exists when it is diagnosed.
    await setPolicy("inactive", "inactiveTopicPolicies", {
      ...policy,
      maxInactiveDurationSeconds: 3_600,
    });
    await waitForFault(
      transport,
      "q",
      /^warning policies: .*when the topic is empty and inactive/m,
    );

    // With a limit of a second, the broker deletes the topic.
    await setPolicy("inactive", "inactiveTopicPolicies", {
      ...policy,
      maxInactiveDurationSeconds: 1,
    });
    await eventually(async () => {
      const { missing } = await transport.size!("q", { gaps: true });
      assert.equal(missing, true);
    });
  }),
  { ignore },
);

test(
  "diagnose() reports each policy that prevents the creation of a dead-letter queue",
  withTransports(async (open) => {
    const cases = [
      {
        policy: "autoTopicCreation",
        value: { allowAutoTopicCreation: false },
        fault: /automatic topic creation is disabled/,
      },
      {
        policy: "autoSubscriptionCreation",
        value: { allowAutoSubscriptionCreation: false },
        fault: /automatic subscription creation is disabled/,
      },
      { policy: "maxTopicsPerNamespace", value: 1, fault: /has reached its topic limit of 1/ },
    ];
    for (const { policy, value, fault } of cases) {
      const namespace = policy;
      const transport = await createNamespace(open, namespace);
      await setPolicy(namespace, policy, value);
      await waitForFault(transport, "q", fault);
      const { signal: receiving } = new AbortController();
      const deadLetterQueue = transport.policy.deadLetterQueue("q");
      await assert.rejects(
        transport.subscribe(deadLetterQueue, { prefetch: 1, receiving, lost: () => {} }),
        `subscribe() succeeded despite the policy '${policy}'`,
      );
    }
  }),
  { ignore },
);
