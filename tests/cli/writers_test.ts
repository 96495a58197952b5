/**
 * Tests the commands that change a queue: plan, question, exit codes, and what the config adds.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { replayGuard } from "@bq/core/redrive";
import { mapProvider } from "@bq/core/schema";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { z } from "zod";
import { loadApplication } from "../../cli/setup/application.ts";
import type { Session } from "../../cli/setup/session.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

test("a writer without a terminal and without --yes is a usage error", async () => {
  const shop = await new Shop().fail(...orders(2));
  for (
    const line of [
      "dlq redrive orders.dlq",
      "dlq drop orders.dlq",
      "dlq edit orders.dlq --set a=1",
      "import -",
    ]
  ) {
    assert.match(assertExitCode(await shop.bq(line, { stdin: "y\n" }), 2).stderr, /pass --yes/);
  }
  assert.equal((await shop.data("orders.dlq")).length, 2);
});

test("a writer shows its plan and asks, and only a yes changes something", async () => {
  const shop = await new Shop().fail(...orders(3));
  const line = "dlq redrive orders.dlq --where data.shop:2";
  for (const stdin of ["n\n", "\n", "", "yy\n", "y"]) {
    const { stderr } = assertExitCode(await shop.bq(line, { columns: 80, stdin }), 1);
    assert.match(stderr, /Plan: redrive 1 message of 3 examined[^]*1 to 'orders'[^]*\[y\/N\]/);
  }
  assert.match(
    assertExitCode(await shop.bq(`${line} --dry-run --yes`)).stdout,
    /Plan: redrive 1 message/,
  );
  assert.deepEqual(await shop.data("orders"), []);
  const { stdout } = assertExitCode(await shop.bq(line, { columns: 80, stdin: "Yes\r\n" }));
  assert.equal(stdout, "Redrove 1 of 1 message.\n");
  assert.deepEqual(await shop.data("orders"), [{ shop: 2 }]);
  assert.deepEqual(await shop.data("orders.dlq"), [{ shop: 1 }, { shop: 3 }]);
});

test("no slip on the command line widens what a writer touches", async () => {
  const shop = await new Shop().fail(...orders(3));
  const drop = ["dlq", "drop", "orders.dlq", "--yes"];
  for (
    const slip of [["-w", ""], [""], ["--max", "0"], ["--max", "1,000"], ["-w", "a", "b", "c"]]
  ) {
    assertExitCode(await shop.bq([...drop, ...slip]), 2);
  }
  for (const name of ["*", "ref:*", "ref:* urn:*", "reason:failed"]) {
    assert.match(assertExitCode(await shop.bq([...drop, name])).stderr, /drop 0 [^]*use --where/);
  }
  assert.match(assertExitCode(await shop.bq("dlq drop odrers.dlq -y")).stderr, /'bq stats' lists/);
  assertExitCode(await shop.bq([...drop, "-w", "data.shop:1", "-w", "urn:orders:*"]));
  const [{ id }, { ref }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assertExitCode(await shop.bq([...drop, id]));
  assert.deepEqual(await shop.data("orders.dlq"), [{ shop: 3 }]);
  assertExitCode(await shop.bq([...drop, `ref:${ref}`]));
  assert.deepEqual(await shop.data("orders.dlq"), []);
});

test("redrive takes --max and --to, and reports as JSON", async () => {
  const shop = await new Shop().fail(...orders(3));
  const [report] = valuesIn(
    assertExitCode(await shop.bq("dlq redrive orders.dlq -y -n 2 --to test --json")),
  );
  assert.deepEqual([report.count, report.done, report.targets], [2, 2, { test: 2 }]);
  assert.deepEqual(await shop.data("test"), orders(2));
});

test("drop --keep adds to an export that import puts back, and drops nothing that it cannot keep", async () => {
  const shop = await new Shop().fail(...orders(3));
  const before = await shop.bodies("orders.dlq");
  assertExitCode(await shop.bq("dlq drop orders.dlq --keep kept --dry-run"));
  assert.ok(!existsSync(`${shop.cwd}/kept`));
  const { stderr } = assertExitCode(await shop.bq("dlq drop orders.dlq -y --keep no/kept"), 1);
  assert.match(stderr, /Cannot write 'no\/kept': there is no such file or folder/);
  assertExitCode(await shop.bq("dlq drop orders.dlq -y --keep kept --max 1"));
  assertExitCode(await shop.bq("dlq drop orders.dlq -y --keep kept"));
  assert.deepEqual(await shop.bodies("orders.dlq"), []);
  assert.match(
    assertExitCode(await shop.bq("export orders.dlq --out kept"), 1).stderr,
    /already exists/,
  );
  assert.equal(readFileSync(`${shop.cwd}/kept`, "utf8").split("\n").length, 4);
  assertExitCode(await shop.bq("import kept -y"));
  assert.deepEqual(await shop.bodies("orders.dlq"), before);
});

test("edit sets, removes and patches, and keeps long integers", async () => {
  const shop = await new Shop().fail({ id: 9007199254740993n, items: [{ n: 1 }, 2], old: 1, b: 1 });
  const steps = "--set items.0.n=5 --set data.a.b=EUR --set c=null --set d=9007199254740995 " +
    '--set zip=01234 --unset old --unset items.1 --patch {"b":null}';
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y --set items.7=1`), 1);
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y --set a={b:1}`), 2);
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y`), 2);
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y ${steps}`));
  const data = '{"id":9007199254740993,"items":[{"n":5}],"a":{"b":"EUR"},"c":null,' +
    '"d":9007199254740995,"zip":"01234"}';
  assert.ok((await shop.bodies("orders"))[0]!.includes(`"data":${data}`));
  assert.ok((await shop.bq("peek orders --json")).stdout.includes(data));
});

const schemas = mapProvider({
  [ORDER]: { properties: { email: { type: "string", minLength: 3, "x-gdpr-sensitive": true } } },
});
const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));
const definitions = [defineMessage(ORDER, z.object({ shop: z.number(), email: z.email() }))];
const ADA = '{"shop":7,"email":"ada@example.com"}';

for (
  const [name, config] of Object.entries({
    "a cipher": { definitions, schemas, cipher },
    "the gdpr plugin": { definitions, plugins: [gdpr({ schemas, cipher })] },
  })
) {
  test(`with ${name}, publish and edit check and encrypt, and only --reveal decrypts`, async () => {
    const shop = new Shop(config);
    const refused = assertExitCode(
      await shop.bq(`publish ${ORDER} {"shop":"7","email":"a@b.de"}`),
      1,
    );
    assert.match(refused.stderr, /shop: /);
    assertExitCode(await shop.bq(`publish ${ORDER} ${ADA} --dry-run`));
    assertExitCode(await shop.bq(`publish ${ORDER} -`, { stdin: ADA }));
    await shop.fail();
    const [{ email: ciphertext }] = await shop.data("orders.dlq") as [{ email: string }];
    assert.doesNotMatch(ciphertext, /ada@/);
    const looks = ["peek", "dlq ls --json", "dlq show", "dlq show --json", "dlq groups --json"];
    for (const look of looks) {
      const masked = assertExitCode(await shop.bq(`${look} orders.dlq`)).stdout;
      assert.ok(masked.includes("[encrypted]") && !masked.includes(ciphertext), masked);
      assert.match(
        assertExitCode(await shop.bq(`${look} orders.dlq --reveal`)).stdout,
        /ada@example/,
      );
    }
    assert.match(
      assertExitCode(await shop.bq("dlq edit orders.dlq -y --set email=bob"), 1).stderr,
      /email/,
    );
    assertExitCode(await shop.bq("dlq edit orders.dlq -y --set email=bob@example.com"));
    assert.doesNotMatch((await shop.bodies("orders")).join(), /bob@/);
    const sent = valuesIn(await shop.bq("peek orders --json --reveal")).map(({ data }) => data);
    assert.deepEqual(sent, [{ shop: 7, email: "bob@example.com" }]);
  });
}

test("publish warns once of a marked field that the config does not encrypt, and sends it", async () => {
  const email = z.string().meta({ "x-gdpr-sensitive": true });
  const marked = [defineMessage(ORDER, z.object({ email }))];
  const unexported = [defineMessage(ORDER, z.object({ email: z.custom() }))];
  const rows = [
    { config: { schemas }, data: ADA, warnings: 1 },
    { config: { definitions: marked }, data: ADA, warnings: 1 },
    { config: { definitions: marked, schemas }, data: ADA, warnings: 1 },
    { config: { definitions: marked, schemas: mapProvider({}), cipher }, data: ADA, warnings: 1 },
    { config: { schemas }, data: '{"shop":7}', warnings: 0 },
    { config: { definitions }, data: ADA, warnings: 0 },
    { config: { definitions: unexported }, data: ADA, warnings: 0 },
  ];
  for (const { config, data, warnings } of rows) {
    const shop = new Shop(config);
    const { stderr } = assertExitCode(await shop.bq(`publish ${ORDER} ${data}`));
    const found = stderr.match(
      /('urn:\S+ has fields marked|sensitive fields of 'urn:).*gdpr\.md#turn-encryption-on/g,
    ) ?? [];
    assert.deepEqual(
      { warnings: found.length, sent: await shop.data("orders") },
      { warnings, sent: [JSON.parse(data)] },
    );
  }
});

test("without the right key, a ciphertext stays masked and is not replaced by a clear value", async () => {
  const shop = new Shop({ schemas, cipher });
  assertExitCode(await shop.bq(`publish ${ORDER} ${ADA}`));
  await shop.fail();
  const transport = () => memory({ store: shop.store });
  const other = new AesGcmCipher(new Uint8Array(32));
  let cwd = folderWithConfig({ transport, schemas, cipher: other });
  const shown = assertExitCode(await shop.bq("dlq show orders.dlq --reveal", { cwd }), 3);
  assert.match(shown.stdout + shown.stderr, /\[encrypted\][^]*Cannot decrypt 'email'/);
  cwd = folderWithConfig({ transport });
  const { stderr } = assertExitCode(
    await shop.bq("dlq edit orders.dlq -y --set email=b@c.de", { cwd }),
    1,
  );
  assert.match(stderr, /data\.email: the value is encrypted/);
  assertExitCode(await shop.bq("dlq edit orders.dlq -y --set shop=8", { cwd }));
  const [{ data }] = valuesIn(await shop.bq("peek orders --json --reveal"));
  assert.deepEqual(data, { shop: 8, email: "ada@example.com" });
});

/** A config whose broker calls `before` ahead of each publish. */
function watched(shop: Shop, before: (calls: number) => void): string {
  const transport = (): Transport => {
    const inner = memory({ store: shop.store });
    const publish = inner.publish.bind(inner);
    let calls = 0;
    return Object.assign(inner, {
      publish(...args: Parameters<typeof publish>) {
        before(++calls);
        return publish(...args);
      },
    });
  };
  return folderWithConfig({ transport });
}

test("Ctrl-C ends a writer with 130 and its count, and a second run does the rest", async () => {
  const shop = await new Shop().fail(...orders(50));
  const interrupt = new AbortController();
  const given = { cwd: watched(shop, () => interrupt.abort()), signal: interrupt.signal };
  const { stdout, stderr } = assertExitCode(
    await shop.bq("dlq redrive orders.dlq -y --rate 10", given),
    130,
  );
  const moved = (await shop.data("orders")).length;
  assert.ok(moved > 0 && moved < 50);
  assert.match(stdout + stderr, new RegExp(`Redrove ${moved} of 50 [^]*Interrupted`));
  assertExitCode(await shop.bq("dlq redrive orders.dlq -y"));
  assert.deepEqual(await shop.data("orders"), orders(50));
});

test("an import that fails half-way exits with 3, and names the --skip that finishes it", async () => {
  const shop = await new Shop().fail(...orders(30));
  const { stdout: stdin } = assertExitCode(await shop.bq("export orders.dlq"));
  const cwd = watched(shop, (calls) => assert.ok(calls < 2, "the disk is full"));
  const { stderr } = assertExitCode(
    await shop.bq("import - -y -q copy --rate 20", { stdin, cwd }),
    3,
  );
  const [, skip] = /the disk is full[^]*(--skip \d+)/.exec(stderr) ?? assert.fail(stderr);
  assertExitCode(await shop.bq(`import - -y -q copy ${skip}`, { stdin }));
  assert.deepEqual(await shop.bodies("copy"), await shop.bodies("orders.dlq"));
});

test("where looking means receiving, a reader tells the cost and asks", async () => {
  const shop = await new Shop().fail(...orders(1));
  const cwd = folderWithConfig({
    transport() {
      const inner = memory({ store: shop.store });
      const value = { ...inner.capabilities, peekReceives: true };
      return Object.defineProperty(inner, "capabilities", { value });
    },
  });
  for (const line of ["peek", "dlq ls", "dlq groups", "dlq show", "export", "dlq drop --dry-run"]) {
    const args = [...line.split(" "), "orders.dlq"];
    assert.match(assertExitCode(await runBq(args, { cwd }), 2).stderr, /receiv[^]*pass --receive/);
    assert.equal(
      assertExitCode(await runBq(args, { cwd, columns: 80, stdin: "n\n" }), 1).stdout,
      "",
    );
    assert.match(
      assertExitCode(await runBq(args, { cwd, columns: 200, stdin: "y\n" })).stdout,
      /orders:created/,
    );
    assert.match(
      assertExitCode(await runBq([...args, "--receive"], { cwd })).stdout,
      /orders:created/,
    );
  }
  assertExitCode(await shop.bq("dlq redrive orders.dlq", { cwd, columns: 80, stdin: "y\ny\n" }));
  assert.deepEqual(await shop.data("orders"), orders(1));
});

test("a run with --max that ends early names the --max that is left", async () => {
  const shop = await new Shop().fail(...orders(50));
  const cwd = watched(shop, (calls) => assert.ok(calls < 3, "the disk is full"));
  const { stderr } = assertExitCode(
    await shop.bq("dlq redrive orders.dlq -y -n 20 --rate 50", { cwd }),
    3,
  );
  assert.match(stderr, /with --max 10\./);
  const { stdout: stdin } = await shop.bq("export orders.dlq");
  const line = "import - -y -q copy --skip 3 -n 20 --rate 50";
  assert.match(
    assertExitCode(await shop.bq(line, { cwd, stdin }), 3).stderr,
    /with --skip 13 --max 10\./,
  );
});

test("a plan says what to do with the messages that it leaves alone", async () => {
  const shop = new Shop();
  assertExitCode(await shop.bq(`publish ${ORDER} {}`));
  assert.match(
    assertExitCode(await shop.bq("dlq redrive orders -y"), 1).stderr,
    /noTarget .*pass --to/,
  );
});

test("a check that refuses an edit quotes no decrypted value", async () => {
  const quoting = z.object({ shop: z.number(), email: z.string() }).superRefine((order, ctx) => {
    if (order.shop > 7) ctx.addIssue(`${order.email} is no customer of shop ${order.shop}`);
  });
  const shop = new Shop({ definitions: [defineMessage(ORDER, quoting)], schemas, cipher });
  assertExitCode(await shop.bq(`publish ${ORDER} ${ADA}`));
  await shop.fail();
  const { stderr } = assertExitCode(await shop.bq("dlq edit orders.dlq -y --set shop=8"), 1);
  assert.match(stderr, /is no customer of shop 8/);
  assert.doesNotMatch(stderr, /ada@/);
});

test("the check of bq serve refuses a marked member that an edit has added in clear", async () => {
  const marked = { type: "string", "x-gdpr-sensitive": true };
  const properties = { email: marked, phone: { anyOf: [marked, { type: "null" }] } };
  const config = { schemas: mapProvider({ [ORDER]: { type: "object", properties } }), cipher };
  const session = { config: () => Promise.resolve(config), out: { problem(): void {} } };
  const application = await loadApplication(session as unknown as Session);
  const stored = await application.encrypt(ORDER, { shop: 7, email: "ada@example.com" });
  await application.checkStored(ORDER, { ...stored, shop: 8, phone: null });
  await assert.rejects(
    application.checkStored(ORDER, { ...stored, phone: "030 1234" }),
    /data\.phone would be stored unencrypted/,
  );
});

test("--bypass signs with the keys of the config, and without them says what a guard does", async () => {
  const keys = { k1: new Uint8Array(32).fill(1) };
  const cases = [[{ bypass: { keys } }, /a signed replay/, 0], [
    {},
    /However, workers whose replayGuard/,
    1,
  ]] as const;
  for (const [config, plan, expected] of cases) {
    const shop = await new Shop(config).fail(...orders(1));
    assert.match(assertExitCode(await shop.bq("dlq redrive orders.dlq -y --bypass")).stderr, plan);
    const worker = new BabelQueue(memory({ store: shop.store }), {
      queue: "orders",
      onEvent: () => {},
    });
    let effects = 0;
    worker.use(replayGuard({ keys }));
    worker.handle(ORDER, (_, ctx) => ctx.effect(() => effects++));
    await worker.consume({ waitMs: 0 });
    await worker.close();
    assert.deepEqual([effects, await shop.data("orders")], [expected, []]);
  }
});

test("a drop with a filter that has lost messages since 0.3.0 is a usage error, and drops nothing", async () => {
  const shop = await new Shop().fail({ fault: "the partner answered 503" }, {
    fault: "no address",
  });
  const where = '--where=-cause="the\\u0020partner\\u0020answered\\u0020<n>"';
  const { stderr } = assertExitCode(await shop.bq(`dlq drop orders.dlq ${where} --yes`), 2);
  assert.match(stderr, /now has "the partner answered 503".*'fingerprint'/);
  assert.equal((await shop.bodies("orders.dlq")).length, 2);
});

test("publish uses the queue of a configured definition, unless the command names one", async () => {
  const shop = new Shop({
    definitions: [defineMessage(ORDER, z.object({ shop: z.int() }), { queue: "crm" })],
  });
  assertExitCode(await shop.bq(["publish", ORDER, '{"shop":1}']));
  assertExitCode(await shop.bq(["publish", ORDER, '{"shop":2}', "--queue", "sandbox"]));
  assertExitCode(await shop.bq(["publish", "urn:babel:shops:closed", '{"shop":3}']));
  assert.deepEqual(
    await Promise.all(["crm", "sandbox", "orders"].map((queue) => shop.data(queue))),
    [[{ shop: 1 }], [{ shop: 2 }], [{ shop: 3 }]],
  );
});

test("the sample of a plan shows the causes of an error, but not its frames", async () => {
  const fault = "no stock\n    at reserve (shop.ts:4:9)\n    Caused by: Error: deadlock";
  const shop = await new Shop().fail({ fault });
  const { stdout } = assertExitCode(await shop.bq("dlq redrive orders.dlq --dry-run"));
  assert.match(stdout, /such as .*no stock.*deadlock/);
  assert.doesNotMatch(stdout, /shop\.ts/);
});
