/**
 * Tests the command `bq erase` (`cli/commands/erase.ts`) on the memory transport.
 *
 * Customer 4711 is erased. Customer 47110, whose id begins with the same digits, must be
 * unaffected. A _gap_ is a place that the erasure could not see or clean, and gives exit code 3.
 *
 * @module
 * @level short
 */

import type { Config } from "@bq/cli";
import { BabelQueue, ConnectionError, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox } from "@bq/core/outbox";
import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { ORDER, Shop } from "./shop.ts";

const ERASE = "erase --where data.customer:4711";
const TERMINAL = { columns: 120, env: { TERM: "dumb" } };

/** A shop in which each customer has a waiting message and a dead letter. */
class ShopWithCustomers extends Shop {
  readonly companionStore: MemoryCompanionStore;

  constructor(config: Config = {}) {
    const companionStore = new MemoryCompanionStore();
    super({ options: { companion: defineCompanion(companionStore) }, outbox: false, ...config });
    this.companionStore = companionStore;
  }

  static async create(config?: Config): Promise<ShopWithCustomers> {
    const shop = await new ShopWithCustomers(config).fail({ customer: 4711 }, { customer: 47110 });
    await shop.withClient(async (bq) => {
      for (const customer of [4711, 47110]) await bq.publish(ORDER, { customer });
    });
    return shop;
  }

  async withClient<Result>(use: (bq: BabelQueue) => Promise<Result>): Promise<Result> {
    const options = { queue: "orders", companion: defineCompanion(this.companionStore) };
    const bq = new BabelQueue(memory({ store: this.store }), options);
    return await use(bq).finally(() => bq.close());
  }

  /** Asserts whose messages are on the queue `orders`, and whose dead letters. */
  async assertCustomers(expected: number[]): Promise<void> {
    for (const queue of ["orders", "orders.dlq"]) {
      const customers = (await this.data(queue)).map(({ customer }) => customer);
      assert.deepEqual({ queue, customers }, { queue, customers: expected });
    }
  }
}

test("erase --dry-run prints the counts to stdout, and changes nothing", async () => {
  const shop = await ShopWithCustomers.create();
  const { stdout, stderr } = assertExitCode(await shop.bq(`${ERASE} --dry-run`));
  assert.match(stdout, /^Plan: erase 2 items of \d+ examined\n/);
  assert.match(stdout, /\n {2}1 message of 'orders'\n {2}1 dead letter of 'orders.dlq'\n/);
  assert.equal(stderr, "Dry run: nothing was changed.\n");
  await shop.assertCustomers([4711, 47110]);
});

test("erase shows its plan, and erases only after a yes", async () => {
  const shop = await ShopWithCustomers.create();
  const declined = assertExitCode(await shop.bq(ERASE, { ...TERMINAL, stdin: "n\n" }), 1);
  assert.match(declined.stderr, /^Plan: erase 2 items[^]*permanently\? \[y\/N\] Nothing was/);
  await shop.assertCustomers([4711, 47110]);

  const { stdout } = assertExitCode(await shop.bq(ERASE, { ...TERMINAL, stdin: "y\n" }));
  assert.equal(stdout, "Erased 2 items. Nothing is left.\n");
  await shop.assertCustomers([47110]);
});

test("erase draws its progress on a terminal", async () => {
  const shop = await ShopWithCustomers.create();
  const { stderr } = assertExitCode(await shop.bq(`${ERASE} --yes`, { columns: 120 }));
  assert.match(stderr, /\d+ read {2}[\d,]+\/s/);
});

const REFUSALS = [
  { what: "no filter", line: "erase --yes", error: /required option .*--where/ },
  { what: "a wildcard", line: "erase --where data.customer:47* --yes", error: /exact/ },
  {
    what: "a filter of two terms without quotes",
    line: "erase orders --where data.customer:4711 data.shop:7 --yes",
    error: /'data\.shop:7' looks like a term/,
  },
  { what: "a URN as a queue", line: `${ERASE} urn:orders:* --yes`, error: /looks like a term/ },
  { what: "no terminal to ask on", line: ERASE, error: /pass --yes, or --dry-run/ },
];

for (const { what, line, error } of REFUSALS) {
  test(`erase with ${what} exits with 2, and changes nothing`, async () => {
    const shop = await ShopWithCustomers.create();
    assert.match(assertExitCode(await shop.bq(line), 2).stderr, error);
    await shop.assertCustomers([4711, 47110]);
  });
}

for (const flag of ["--yes", "--dry-run"]) {
  test(`erase ${flag} with a mistyped field exits with 3, and prints the gap`, async () => {
    const shop = await ShopWithCustomers.create();
    const ran = assertExitCode(await shop.bq(`erase --where data.custmer:4711 --json ${flag}`), 3);
    const [{ gaps: [gap, ...otherGaps] }] = valuesIn(ran);
    assert.deepEqual({ reason: gap.reason, otherGaps }, { reason: "wrongField", otherGaps: [] });
    const label = flag === "--yes" ? "error" : "warning";
    assert.deepEqual(
      ran.stderr.split("\n").filter((line) => /^(error|warning): /.test(line)),
      [`${label}: ${gap.place}: ${gap.text}. ${gap.nextStep}`],
    );
  });
}

test("erase exits with 0 for a customer who has no data", async () => {
  const shop = await ShopWithCustomers.create();
  const { stdout } = assertExitCode(await shop.bq("erase --where data.customer:9 --yes"));
  assert.equal(stdout, "Erased 0 items. Nothing is left.\n");
});

test("erase prints when the last finished job expires, in words and as JSON", async () => {
  const shop = await ShopWithCustomers.create();
  const keepMs = 7_200_000;
  const finishedAtMs = await shop.withClient(async (bq) => {
    const jobs = new Jobs(bq, { keepMs });
    jobs.handle(ORDER, () => "an invoice");
    const id = await jobs.publish(ORDER, { customer: 4711 }, { queue: "invoices" });
    await bq.consume({ queue: "invoices", waitMs: 0 });
    return (await jobs.status(id))!.updatedAtMs;
  });

  const [report] = valuesIn(assertExitCode(await shop.bq(`${ERASE} --yes --json`)));
  assert.equal(report.completeAtMs, finishedAtMs + keepMs);
  const { stdout } = assertExitCode(await shop.bq(`${ERASE} --yes`));
  assert.match(stdout, /Nothing is left, apart from finished jobs and workers' reports\./);
  const expiry = new Date(report.completeAtMs).toISOString().replace(/\.\d+/, "");
  assert.ok(stdout.includes(`expires at ${expiry}`), stdout);
});

test("erase does not guess the companion, so without one it exits with 3", async () => {
  const shop = await ShopWithCustomers.create({ options: {} });
  const { stdout, stderr } = assertExitCode(await shop.bq(`${ERASE} --yes`), 3);
  assert.match(stdout, /The erasure is incomplete\./);
  assert.match(stderr, /^error: .*companion/m);
  assert.match(stderr, /BQ_COMPANION/);
});

test("erase exits with 0 without a companion if the config has 'companion: false'", async () => {
  const shop = await ShopWithCustomers.create({ options: { companion: false } });
  assertExitCode(await shop.bq(`${ERASE} --yes`));
  await shop.assertCustomers([47110]);
});

test("erase keeps to the config's queues, and says so", async () => {
  const shop = await ShopWithCustomers.create({ queues: ["mail"] });
  const { stdout } = await shop.bq(`${ERASE} --yes`);
  assert.equal(
    stdout,
    "Erased 0 items. Nothing is left for 'mail'.\n",
  );
  await shop.assertCustomers([4711, 47110]);
});

test("erase accepts a queue that looks like a term if the config names it", async () => {
  const shop = await ShopWithCustomers.create({ queues: ["urn:mail"] });
  await shop.withClient((bq) => bq.publish(ORDER, { customer: 4711 }, { queue: "urn:mail" }));
  const { stdout } = assertExitCode(await shop.bq(`${ERASE} urn:mail --yes`));
  assert.equal(stdout, "Erased 1 item. Nothing is left for 'urn:mail'.\n");
});

test("erase exits with 3 if the config does not set 'outbox'", async () => {
  const shop = new Shop({ options: { companion: false } });
  const { stderr } = assertExitCode(await shop.bq(`${ERASE} --yes`), 3);
  assert.match(stderr, /^error: the outbox: .*Set 'outbox' to its store, or to false/m);
});

test("erase deletes the customer's rows from the config's outbox", async () => {
  const outbox = new InMemoryOutboxStore();
  const shop = await ShopWithCustomers.create({ outbox });
  await shop.withClient(async (bq) => {
    for (const customer of [4711, 47110]) {
      await new Outbox(bq, outbox).publish(undefined, ORDER, { customer });
    }
  });
  const [{ counts }] = valuesIn(assertExitCode(await shop.bq(`${ERASE} --yes --json`)));
  assert.deepEqual(counts[0], { kind: "outboxRows", queue: "orders", count: 1 });
  const rows = await outbox.fetchUnpublished(10);
  assert.deepEqual(rows.map(({ body }) => JSON.parse(body).data), [{ customer: 47110 }]);
});

test("erase refuses the config's outbox if --url names another broker", async () => {
  const shop = await ShopWithCustomers.create({ outbox: new InMemoryOutboxStore() });
  // The command stops before it connects.
  const { stderr } = assertExitCode(await shop.bq(`${ERASE} --yes --url redis://127.0.0.1:1`), 2);
  assert.match(stderr, /Cannot use the config's outbox: it belongs with a different broker/);
});

test("a config whose outbox is not a store is refused", async () => {
  const shop = new Shop({ outbox: "postgres://db/shop" as never });
  const { stderr } = assertExitCode(await shop.bq(`${ERASE} --yes`), 2);
  assert.match(stderr, /'outbox' must be an outbox store/);
});

test("an interrupted erase exits with 130, and a second run finishes it", async () => {
  const interrupt = new AbortController();
  const transport = () => {
    const inner = memory({ store: shop.store });
    const remove = inner.remove!.bind(inner);
    return Object.assign(inner, {
      remove: (...args: Parameters<typeof remove>) =>
        remove(...args).finally(() => interrupt.abort()),
    });
  };
  const shop: ShopWithCustomers = await ShopWithCustomers.create({ transport });
  const ran = assertExitCode(await shop.bq(`${ERASE} --yes`, { signal: interrupt.signal }), 130);
  assert.match(ran.stdout, /The erasure is incomplete\./);
  assert.match(ran.stderr, /Interrupted\. To continue, run the command again\./);

  assertExitCode(await shop.bq(`${ERASE} --yes`));
  await shop.assertCustomers([47110]);
});

test("erase does not report success if the broker fails during the removal", async () => {
  const transport = () =>
    Object.assign(memory({ store: shop.store }), {
      remove: () => Promise.reject(new ConnectionError("the broker is down")),
    });
  const shop: ShopWithCustomers = await ShopWithCustomers.create({ transport });
  const { stdout, stderr } = assertExitCode(await shop.bq(`${ERASE} --yes`), 4);
  assert.equal(stdout, "Erased 0 items. The erasure is incomplete.\n");
  assert.match(stderr, /^error: .*the broker is down/m);
});
