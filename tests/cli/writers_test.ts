/**
 * Tests the commands that change a queue (`cli/steps/writer.ts`, and `dlq_write.ts`, `transfer.ts`
 * and `publish.ts` in `cli/commands/`), and how the config validates and encrypts their data.
 *
 * A _writer_ is a command that shows a _plan_, a preview of its changes, and asks before it applies
 * the plan. `shop.fail(...orders(3))` puts `{ shop: 1 }` to `{ shop: 3 }` in `orders.dlq`. Passing
 * `columns` runs a command on a terminal. `assertExitCode` expects 0 by default.
 *
 * @module
 * @level short
 */

import { BabelQueue, defineMessage, memory, MemoryStore } from "@bq/core";
import { AesGcmCipher, allowUnencrypted, gdpr } from "@bq/core/gdpr";
import { replayGuard } from "@bq/core/redrive";
import { mapProvider } from "@bq/core/schema";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { z } from "zod";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const EXIT_FAILED = 1;
const EXIT_USAGE = 2;
const EXIT_PARTLY_DONE = 3;
const EXIT_INTERRUPTED = 130;

const WRITERS = [
  "dlq redrive orders.dlq",
  "dlq drop orders.dlq",
  "dlq edit orders.dlq --set a=1",
  "import -",
];

for (const line of WRITERS) {
  test(`'bq ${line}' is a usage error without a terminal or --yes`, async () => {
    const shop = await new Shop().fail(...orders(2));
    const { stderr } = assertExitCode(await shop.bq(line, { stdin: "y\n" }), EXIT_USAGE);
    assert.match(stderr, /pass --yes/);
    assert.equal((await shop.data("orders.dlq")).length, 2);
  });
}

test("a writer on a terminal shows its plan, and applies it only if the user answers yes", async () => {
  const shop = await new Shop().fail(...orders(3));
  const line = "dlq redrive orders.dlq --where data.shop:2";

  // None of these answers confirms the plan. The last one has no line break.
  for (const stdin of ["n\n", "\n", "", "yy\n", "y"]) {
    const { code, stderr } = await shop.bq(line, { columns: 80, stdin });
    assert.equal(code, EXIT_FAILED, `exit code ${code} for ${JSON.stringify(stdin)}: ${stderr}`);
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

test("dlq drop never selects more messages because of a mistyped argument", async () => {
  const shop = await new Shop().fail(...orders(3));
  const drop = ["dlq", "drop", "orders.dlq", "--yes"];
  const usageErrors = [
    { what: "an empty filter", args: ["-w", ""] },
    { what: "an empty id", args: [""] },
    { what: "a maximum of zero", args: ["--max", "0"] },
    { what: "a maximum with a comma", args: ["--max", "1,000"] },
    { what: "an unquoted filter", args: ["-w", "a", "b", "c"] },
  ];
  for (const { what, args } of usageErrors) {
    const { code, stderr } = await shop.bq([...drop, ...args]);
    assert.equal(code, EXIT_USAGE, `exit code ${code} for ${what}: ${stderr}`);
  }

  // An id is matched literally, even if it looks like a pattern or a filter.
  for (const id of ["*", "ref:*", "ref:* urn:*", "reason:failed"]) {
    const { stderr } = assertExitCode(await shop.bq([...drop, id]));
    assert.match(stderr, /drop 0 [^]*use --where/, `the id '${id}' printed: ${stderr}`);
  }
  const misspelledQueue = assertExitCode(await shop.bq("dlq drop odrers.dlq -y"));
  assert.match(misspelledQueue.stderr, /'bq stats' lists/);

  // Both filters must match, so only shop 1 is dropped. An id and a ref then drop one each.
  assertExitCode(await shop.bq([...drop, "-w", "data.shop:1", "-w", "urn:orders:*"]));
  const [second, third] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assertExitCode(await shop.bq([...drop, second.id]));
  assert.deepEqual(await shop.data("orders.dlq"), [{ shop: 3 }]);
  assertExitCode(await shop.bq([...drop, `ref:${third.ref}`]));
  assert.deepEqual(await shop.data("orders.dlq"), []);
});

test("dlq redrive sends at most --max messages to the --to queue, and reports as JSON", async () => {
  const shop = await new Shop().fail(...orders(3));
  const [report] = valuesIn(
    assertExitCode(await shop.bq("dlq redrive orders.dlq -y -n 2 --to test --json")),
  );
  assert.equal(report.count, 2);
  assert.equal(report.done, 2);
  assert.deepEqual(report.targets, { test: 2 });
  assert.deepEqual(await shop.data("test"), orders(2));
});

test("dlq drop --keep appends to a file that import restores, and drops nothing if it cannot write", async () => {
  const shop = await new Shop().fail(...orders(3));
  const before = await shop.bodies("orders.dlq");
  assertExitCode(await shop.bq("dlq drop orders.dlq --keep kept --dry-run"));
  assert.ok(!existsSync(`${shop.cwd}/kept`), "the dry run created the file");
  const { stderr } = assertExitCode(
    await shop.bq("dlq drop orders.dlq -y --keep no/kept"),
    EXIT_FAILED,
  );
  assert.match(stderr, /Cannot write 'no\/kept': there is no such file or folder/);

  // Two drops append to the same file, which an export then refuses to overwrite.
  assertExitCode(await shop.bq("dlq drop orders.dlq -y --keep kept --max 1"));
  assertExitCode(await shop.bq("dlq drop orders.dlq -y --keep kept"));
  assert.deepEqual(await shop.bodies("orders.dlq"), []);
  assert.match(
    assertExitCode(await shop.bq("export orders.dlq --out kept"), EXIT_FAILED).stderr,
    /already exists/,
  );
  // There are three lines, and an empty string after the last line break.
  assert.equal(readFileSync(`${shop.cwd}/kept`, "utf8").split("\n").length, 4);

  assertExitCode(await shop.bq("import kept -y"));
  assert.deepEqual(await shop.bodies("orders.dlq"), before);
});

test("dlq edit applies --set, --unset and --patch, and keeps large integers exact", async () => {
  const shop = await new Shop().fail({ id: 9007199254740993n, items: [{ n: 1 }, 2], old: 1, b: 1 });
  const steps = "--set items.0.n=5 --set data.a.b=EUR --set c=null --set d=9007199254740995 " +
    '--set zip=01234 --unset old --unset items.1 --patch {"b":null}';

  // An index out of range, invalid JSON and an edit without changes are all refused.
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y --set items.7=1`), EXIT_FAILED);
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y --set a={b:1}`), EXIT_USAGE);
  assertExitCode(await shop.bq(`dlq edit orders.dlq -y`), EXIT_USAGE);

  assertExitCode(await shop.bq(`dlq edit orders.dlq -y ${steps}`));
  const data = '{"id":9007199254740993,"items":[{"n":5}],"a":{"b":"EUR"},"c":null,' +
    '"d":9007199254740995,"zip":"01234"}';
  const body = (await shop.bodies("orders"))[0]!;
  assert.ok(body.includes(`"data":${data}`), `the stored body is ${body}`);
  const { stdout } = await shop.bq("peek orders --json");
  assert.ok(stdout.includes(data), `peek printed ${stdout}`);
});

const schemas = mapProvider({
  [ORDER]: { properties: { email: { type: "string", minLength: 3, "x-gdpr-sensitive": true } } },
});
const cipher = new AesGcmCipher(new Uint8Array(32).fill(7));
const definitions = [defineMessage(ORDER, z.object({ shop: z.number(), email: z.email() }))];
const ORDER_WITH_EMAIL = '{"shop":7,"email":"ada@example.com"}';

const ENCRYPTING_CONFIGS = [
  { name: "a cipher", config: { definitions, schemas, cipher } },
  { name: "the gdpr plugin", config: { definitions, plugins: [gdpr({ schemas, cipher })] } },
];

for (const { name, config } of ENCRYPTING_CONFIGS) {
  test(`with ${name}, publish and edit validate and encrypt, and only --reveal decrypts`, async () => {
    const shop = new Shop(config);
    const refused = assertExitCode(
      await shop.bq(`publish ${ORDER} {"shop":"7","email":"a@b.de"}`),
      EXIT_FAILED,
    );
    assert.match(refused.stderr, /shop: /);
    assertExitCode(await shop.bq(`publish ${ORDER} ${ORDER_WITH_EMAIL} --dry-run`));
    assertExitCode(await shop.bq(`publish ${ORDER} -`, { stdin: ORDER_WITH_EMAIL }));
    await shop.fail();
    const [{ email: ciphertext }] = await shop.data("orders.dlq") as [{ email: string }];
    assert.doesNotMatch(ciphertext, /ada@/);

    const readers = ["peek", "dlq ls --json", "dlq show", "dlq show --json", "dlq groups --json"];
    for (const reader of readers) {
      const masked = assertExitCode(await shop.bq(`${reader} orders.dlq`)).stdout;
      assert.ok(masked.includes("[encrypted]"), `'${reader}' shows no placeholder: ${masked}`);
      assert.ok(!masked.includes(ciphertext), `'${reader}' shows the ciphertext: ${masked}`);
      assert.match(
        assertExitCode(await shop.bq(`${reader} orders.dlq --reveal`)).stdout,
        /ada@example/,
      );
    }

    // An edit refuses an invalid address, and encrypts a valid one.
    assert.match(
      assertExitCode(await shop.bq("dlq edit orders.dlq -y --set email=bob"), EXIT_FAILED).stderr,
      /email/,
    );
    assertExitCode(await shop.bq("dlq edit orders.dlq -y --set email=bob@example.com"));
    assert.doesNotMatch((await shop.bodies("orders")).join(), /bob@/);
    const sent = valuesIn(await shop.bq("peek orders --json --reveal")).map(({ data }) => data);
    assert.deepEqual(sent, [{ shop: 7, email: "bob@example.com" }]);
  });
}

const sensitiveString = z.string().meta({ "x-gdpr-sensitive": true });
const markedDefinitions = [defineMessage(ORDER, z.object({ email: sensitiveString }))];

const UNENCRYPTED_PUBLISHES = [
  {
    when: "a schema marks a field as sensitive",
    config: { schemas },
    data: ORDER_WITH_EMAIL,
    isRefused: true,
  },
  {
    when: "a definition marks a field as sensitive",
    config: { definitions: markedDefinitions },
    data: ORDER_WITH_EMAIL,
    isRefused: true,
  },
  {
    when: "both a schema and a definition mark a field",
    config: { definitions: markedDefinitions, schemas },
    data: ORDER_WITH_EMAIL,
    isRefused: true,
  },
  {
    when: "the cipher has no schema for a marked definition",
    config: { definitions: markedDefinitions, schemas: mapProvider({}), cipher },
    data: ORDER_WITH_EMAIL,
    isRefused: true,
  },
  {
    when: "the data omits the sensitive field",
    config: { schemas },
    data: '{"shop":7}',
    isRefused: true,
  },
  {
    when: "the config has allowUnencrypted()",
    config: { definitions: markedDefinitions, plugins: [allowUnencrypted([ORDER])] },
    data: ORDER_WITH_EMAIL,
    isRefused: false,
  },
  {
    when: "no field is marked as sensitive",
    config: { definitions },
    data: ORDER_WITH_EMAIL,
    isRefused: false,
  },
  {
    when: "the definition cannot be exported as JSON Schema",
    config: { definitions: [defineMessage(ORDER, z.object({ email: z.custom() }))] },
    data: ORDER_WITH_EMAIL,
    isRefused: false,
  },
];

for (const { when, config, data, isRefused } of UNENCRYPTED_PUBLISHES) {
  test(`publish and its dry run ${isRefused ? "refuse" : "accept"} plaintext if ${when}`, async () => {
    // Under its own name, `memory()` needs no key.
    const store = new MemoryStore();
    const transport = () => Object.create(memory({ store }), { name: { value: "broker" } });
    const cwd = folderWithConfig({ ...config, transport });
    for (const flags of [["--dry-run"], []]) {
      const { stderr } = await runBq(["publish", ORDER, data, ...flags], { cwd });
      assert.equal(
        /marks fields for encryption.*allowUnencrypted/s.test(stderr),
        isRefused,
        stderr,
      );
    }
    const reader = new BabelQueue(memory({ store }));
    assert.equal((await reader.size()).ready, isRefused ? 0 : 1);
    await reader.close();
  });
}

test("without the right key, a ciphertext stays masked and cannot be replaced with plaintext", async () => {
  const shop = new Shop({ schemas, cipher });
  assertExitCode(await shop.bq(`publish ${ORDER} ${ORDER_WITH_EMAIL}`));
  await shop.fail();
  const transport = () => memory({ store: shop.store });

  const wrongCipher = new AesGcmCipher(new Uint8Array(32));
  let cwd = folderWithConfig({ transport, schemas, cipher: wrongCipher });
  const shown = assertExitCode(
    await shop.bq("dlq show orders.dlq --reveal", { cwd }),
    EXIT_PARTLY_DONE,
  );
  assert.match(shown.stdout + shown.stderr, /\[encrypted\][^]*Cannot decrypt 'email'/);

  // Without a cipher, only the unencrypted fields can be edited.
  cwd = folderWithConfig({ transport });
  const { stderr } = assertExitCode(
    await shop.bq("dlq edit orders.dlq -y --set email=b@c.de", { cwd }),
    EXIT_FAILED,
  );
  assert.match(stderr, /data\.email looks encrypted/);
  assertExitCode(await shop.bq("dlq edit orders.dlq -y --set shop=8", { cwd }));
  const [{ data }] = valuesIn(await shop.bq("peek orders --json --reveal"));
  assert.deepEqual(data, { shop: 8, email: "ada@example.com" });
});

/** Returns a folder whose configured transport calls `before` with 1, 2, … before each publish. */
function folderWithPublishHook(shop: Shop, before: (calls: number) => void): string {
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

test("Ctrl-C stops a redrive with exit code 130 and its count, and a second run moves the rest", async () => {
  const shop = await new Shop().fail(...orders(50));
  const interrupt = new AbortController();
  const surroundings = {
    cwd: folderWithPublishHook(shop, () => interrupt.abort()),
    signal: interrupt.signal,
  };
  const { stdout, stderr } = assertExitCode(
    await shop.bq("dlq redrive orders.dlq -y --rate 10", surroundings),
    EXIT_INTERRUPTED,
  );
  const moved = (await shop.data("orders")).length;
  assert.ok(moved > 0 && moved < 50, `${moved} of 50 messages were moved`);
  assert.match(stdout + stderr, new RegExp(`Redrove ${moved} of 50 [^]*Interrupted`));
  assertExitCode(await shop.bq("dlq redrive orders.dlq -y"));
  assert.deepEqual(await shop.data("orders"), orders(50));
});

test("an import that fails midway exits with 3, and prints the --skip that resumes it", async () => {
  const shop = await new Shop().fail(...orders(30));
  const { stdout: stdin } = assertExitCode(await shop.bq("export orders.dlq"));
  const cwd = folderWithPublishHook(shop, (calls) => assert.ok(calls < 2, "the disk is full"));
  const { stderr } = assertExitCode(
    await shop.bq("import - -y -q copy --rate 20", { stdin, cwd }),
    EXIT_PARTLY_DONE,
  );
  const [, skip] = /the disk is full[^]*(--skip \d+)/.exec(stderr) ?? assert.fail(stderr);
  assertExitCode(await shop.bq(`import - -y -q copy ${skip}`, { stdin }));
  assert.deepEqual(await shop.bodies("copy"), await shop.bodies("orders.dlq"));
});

test("if peeking receives messages, a command warns and needs confirmation or --receive", async () => {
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
    const unattended = assertExitCode(await runBq(args, { cwd }), EXIT_USAGE);
    assert.match(unattended.stderr, /receiv[^]*pass --receive/, `${line}: ${unattended.stderr}`);

    const declined = assertExitCode(
      await runBq(args, { cwd, columns: 80, stdin: "n\n" }),
      EXIT_FAILED,
    );
    assert.equal(declined.stdout, "", `${line}: ${declined.stdout}`);

    const confirmed = assertExitCode(await runBq(args, { cwd, columns: 200, stdin: "y\n" }));
    assert.match(confirmed.stdout, /orders:created/, `${line}: ${confirmed.stdout}`);

    const withFlag = assertExitCode(await runBq([...args, "--receive"], { cwd }));
    assert.match(withFlag.stdout, /orders:created/, `${line}: ${withFlag.stdout}`);
  }

  // A writer asks twice: before it receives the messages, and before it applies its plan.
  assertExitCode(await shop.bq("dlq redrive orders.dlq", { cwd, columns: 80, stdin: "y\ny\n" }));
  assert.deepEqual(await shop.data("orders"), orders(1));
});

test("a redrive or import with --max that fails midway prints the remaining --max", async () => {
  const shop = await new Shop().fail(...orders(50));
  // At --rate 50, a batch has 5 messages. The third batch fails, so 10 of the 20 are done.
  const cwd = folderWithPublishHook(shop, (calls) => assert.ok(calls < 3, "the disk is full"));
  const { stderr } = assertExitCode(
    await shop.bq("dlq redrive orders.dlq -y -n 20 --rate 50", { cwd }),
    EXIT_PARTLY_DONE,
  );
  assert.match(stderr, /with --max 10\./);

  const { stdout: stdin } = await shop.bq("export orders.dlq");
  const line = "import - -y -q copy --skip 3 -n 20 --rate 50";
  assert.match(
    assertExitCode(await shop.bq(line, { cwd, stdin }), EXIT_PARTLY_DONE).stderr,
    /with --skip 13 --max 10\./,
  );
});

test("dlq redrive suggests --to for a message that has no target queue", async () => {
  const shop = new Shop();
  assertExitCode(await shop.bq(`publish ${ORDER} {}`));
  assert.match(
    assertExitCode(await shop.bq("dlq redrive orders -y"), EXIT_FAILED).stderr,
    /noTarget .*pass --to/,
  );
});

test("the validation error of a refused edit does not quote a decrypted value", async () => {
  const schemaQuotingEmail = z.object({ shop: z.number(), email: z.string() }).superRefine(
    (order, ctx) => {
      if (order.shop > 7) ctx.addIssue(`${order.email} is no customer of shop ${order.shop}`);
    },
  );
  const shop = new Shop({
    definitions: [defineMessage(ORDER, schemaQuotingEmail)],
    schemas,
    cipher,
  });
  assertExitCode(await shop.bq(`publish ${ORDER} ${ORDER_WITH_EMAIL}`));
  await shop.fail();
  const { stderr } = assertExitCode(
    await shop.bq("dlq edit orders.dlq -y --set shop=8"),
    EXIT_FAILED,
  );
  assert.match(stderr, /is no customer of shop 8/);
  assert.doesNotMatch(stderr, /ada@/);
});

const keys = { k1: new Uint8Array(32).fill(1) };

const BYPASS_CASES = [
  {
    title: "--bypass signs with the config's keys, so replayGuard skips the effect",
    config: { bypass: { keys } },
    plan: /a signed replay/,
    expectedEffects: 0,
  },
  {
    title: "--bypass without keys warns, and a replayGuard with keys runs the effect",
    config: {},
    plan: /However, workers whose replayGuard/,
    expectedEffects: 1,
  },
];

for (const { title, config, plan, expectedEffects } of BYPASS_CASES) {
  test(title, async () => {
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
    assert.equal(effects, expectedEffects);
    assert.deepEqual(await shop.data("orders"), []);
  });
}

test("publish uses the queue of a configured definition, unless the command names one", async () => {
  const shop = new Shop({
    definitions: [defineMessage(ORDER, z.object({ shop: z.int() }), { queue: "crm" })],
  });
  assertExitCode(await shop.bq(["publish", ORDER, '{"shop":1}']));
  assertExitCode(await shop.bq(["publish", ORDER, '{"shop":2}', "--queue", "sandbox"]));
  assertExitCode(await shop.bq(["publish", "urn:babel:shops:closed", '{"shop":3}']));
  assert.deepEqual(await shop.data("crm"), [{ shop: 1 }]);
  assert.deepEqual(await shop.data("sandbox"), [{ shop: 2 }]);
  assert.deepEqual(await shop.data("orders"), [{ shop: 3 }]);
});

test("a plan's sample shows an error's causes, but not its stack frames", async () => {
  const fault = "no stock\n    at reserve (shop.ts:4:9)\n    Caused by: Error: deadlock";
  const shop = await new Shop().fail({ fault });
  const { stdout } = assertExitCode(await shop.bq("dlq redrive orders.dlq --dry-run"));
  assert.match(stdout, /such as .*no stock.*deadlock/);
  assert.doesNotMatch(stdout, /shop\.ts/);
});
