/**
 * Tests that the inspector, its metrics and the commands never show zero, "idle" or "none" for
 * messages and workers that they could not see (`cli/text/counts.ts` and its users).
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { diagnose } from "@bq/core/operations";
import { ConnectionError, type QueueSize, type Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { assertExitCode, valuesIn } from "../command.ts";
import { Crew, crewTest } from "../crew.ts";
import { Shop } from "../shop.ts";
import { memoryTransportWith, test, visibleText, Visit } from "./site.ts";

/** A broker with the queue `orders`, which answers every count with `size`. */
function brokerCounting(size: () => Promise<QueueSize>): Transport {
  return memoryTransportWith(() => ({
    size,
    async *queues(): AsyncIterable<string> {
      yield "orders";
    },
  }));
}

function brokerWith(size: Partial<QueueSize>): Transport {
  return brokerCounting(() => Promise.resolve({ ready: 0, delayed: 0, inFlight: 0, ...size }));
}

/** Registers a test whose companion is down, and holds the only message of `orders`: a timer. */
function outageTest(
  name: string,
  run: (visit: Visit, crew: Crew, id: string) => Promise<void>,
): void {
  test(name, async () => {
    const crew = new Crew();
    try {
      const visit = new Visit({}, memory(), { companion: crew.companion("inspector") });
      const id = await crew.timer(1);
      await visit.bq.connect();
      crew.isDown = true;
      await run(visit, crew, id);
    } finally {
      await crew.close();
    }
  });
}

outageTest(
  "the home page names a companion that is down, until it is back",
  async (visit, crew) => {
    const text = visibleText(await visit.get("/"));
    assert.match(text, /The companion store cannot be reached/);
    assert.match(text, /Ready unknown In flight 0 Delayed unknown/);
    assert.doesNotMatch(text, /0 queues|No queues yet|hunter22/);

    crew.isDown = false;
    const recovered = visibleText(await visit.get("/"));
    assert.match(recovered, /1 queue .* Delayed 1 /);
    assert.doesNotMatch(recovered, /cannot be reached/);
  },
);

outageTest("pages that need the companion name it, not the broker", async (visit, _, id) => {
  const paths = [
    "/jobs?state=failed",
    `/jobs?id=${id}`,
    "/messages?queue=orders&timers=true",
    "/message?queue=orders&ref=1",
    "/workers",
    `/trace?id=${id}`,
  ];
  for (const path of paths) {
    const { text } = await visit.get(path);
    assert.match(text, /<h2>The companion store cannot be reached/, path);
    assert.doesNotMatch(text, /The broker cannot|Nothing found|was handled/, path);
  }
});

outageTest(
  "a queue's page and metrics claim nothing about a companion that is down",
  async (visit) => {
    const text = visibleText(await visit.get("/messages?queue=orders"));
    assert.match(text, /Ready unknown In flight 0 Delayed unknown/);
    assert.doesNotMatch(text, /idle|No messages are waiting|No running worker|peaking at 0/);
    assert.match((await visit.get("/metrics")).text, /^bq_inspector_companion_up 0$/m);
  },
);

outageTest(
  "no command reports an empty result while the companion is down",
  async (_, crew, id) => {
    const table = assertExitCode(await crew.bq("stats orders"), 3);
    assert.match(table.stdout, /^orders +unknown +unknown +0 +unknown +0 +unknown /m);
    const [{ ready, delayed, inFlight }] = valuesIn(await crew.bq("stats orders --json"));
    assert.deepEqual({ ready, delayed, inFlight }, { ready: null, delayed: null, inFlight: 0 });

    const lines = ["stats", "peek orders", "workers", "timers ls", "schedules ls", "jobs ls"];
    for (const line of [...lines, `jobs show ${id}`, `trace ${id}`, "pause orders --dry-run"]) {
      const { code, stdout, stderr } = await crew.bq(line);
      assert.notEqual(code, 0, line);
      assert.match(stderr, /in the companion \(/, line);
      assert.doesNotMatch(
        stdout + stderr,
        /idle|No (timer|worker|schedule|job)|Handled mess/,
        line,
      );
    }
  },
);

for (const [key, words] of [["delayed", "delayed"], ["inFlight", "in flight"]] as const) {
  test(`a queue is not idle while its count of messages ${words} is unknown`, async () => {
    const transport = () => brokerWith({ unknown: [key] });
    const visit = new Visit({}, transport());
    for (const path of ["/", "/messages?queue=orders"]) {
      const text = visibleText(await visit.get(path));
      assert.match(text, new RegExp(`nothing ready Messages that are ${words} were not counted`));
      assert.doesNotMatch(text, /idle|No messages are waiting/);
    }
    const metrics = (await visit.get("/metrics")).text;
    assert.match(metrics, /^bq_inspector_status{queue="orders",state="unknown"} 1$/m);
    assert.doesNotMatch(metrics, new RegExp(`^bq_inspector_problem|state="${key}"`, "m"));
    const shop = new Shop({ transport });
    assert.match((await shop.bq("stats")).stdout, /^orders .* nothing ready /m);
    assert.match((await shop.bq("peek orders")).stderr, /may not be visible/);
  });
}

test("a queue with only delayed messages is waiting, and its empty list says so", async () => {
  const transport = () => brokerWith({ delayed: 50 });
  const text = visibleText(await new Visit({}, transport()).get("/messages?queue=orders"));
  assert.match(text, /waiting 50 messages are waiting for a retry .* leaves out 50 messages/);
  assert.match((await new Shop({ transport }).bq("peek orders")).stderr, /leaves out 50 messages/);
});

const UNCOUNTABLE: Readonly<Record<string, () => Transport>> = {
  "is down": () => brokerCounting(() => Promise.reject(new ConnectionError("Cannot count: down"))),
  "cannot count": () =>
    memoryTransportWith(({ capabilities }) => ({
      size: undefined,
      capabilities: { ...capabilities, size: false },
    })),
};

for (const [what, transport] of Object.entries(UNCOUNTABLE)) {
  test(`no count is zero on a broker that ${what}`, async () => {
    const visit = new Visit({ queues: ["orders"] }, transport());
    assert.doesNotMatch(visibleText(await visit.get("/")), /idle|(Ready|Delayed|flight|letters) 0/);
    assert.doesNotMatch((await visit.get("/metrics")).text, /^bq_inspector_(depth|age)|"idle"/m);
    const { code, stdout } = await new Shop({ transport }).bq("stats orders");
    assert.notEqual(code, 0);
    assert.match(stdout, /^orders( +unknown){6} /m);
  });
}

crewTest("bq workers mentions the delayed messages of a queue that has workers", async (crew) => {
  await crew.worker("web-1");
  await crew.timer(1);
  const { stdout } = await crew.bq("workers");
  assert.match(stdout, /^orders +waiting\. 1 message is waiting for a retry or a delay\. 1 worker/);
});

test("an empty queue with uncounted messages raises no problem or warning", async () => {
  const companion = defineCompanion(new MemoryCompanionStore());
  const visit = new Visit({}, brokerWith({ unknown: ["delayed", "inFlight"] }), { companion });
  const { text: metrics } = await visit.get("/metrics");
  assert.match(metrics, /^bq_inspector_status\{.*state="unknown"/m);
  assert.doesNotMatch(metrics, /^bq_inspector_problem/m);
  // The alert `QueueHasProblem` ignores an `unknown` queue that has an age.
  assert.match(metrics, /^bq_inspector_age_seconds\{.*\} 0$/m);
  const findings = await diagnose(visit.bq, { queues: ["orders"] });
  assert.deepEqual(findings.filter(({ queue }) => queue).map(({ level }) => level), ["ok"]);
});
