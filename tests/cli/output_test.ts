/**
 * Tests what `bq` prints: tables, colour, control characters, secrets, help and usage errors.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import stringWidth from "string-width";
import { progressText } from "../../cli/steps/progress.ts";
import { maskEncrypted, redact } from "../../cli/text/secrets.ts";
import { test } from "../fixtures/harness.ts";
import { assertExitCode, folderWith, runBq, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const LOOKS = ["stats", "peek orders.dlq", "dlq ls orders.dlq", "dlq groups orders.dlq"];

test("a table fits a terminal of any width, and a pipe gets it whole", async () => {
  const fault = `注文が見つかりません 👩‍👩‍👧 ${"and more ".repeat(30)}end`;
  const shop = await new Shop().fail({ fault }, { shop: 7 });
  for (const look of LOOKS) {
    for (const columns of [24, 60, 80, 132]) {
      const lines = assertExitCode(await shop.bq(look, { columns })).stdout.trimEnd().split("\n");
      assert.deepEqual(lines.filter((line) => stringWidth(line) > columns), [], look);
    }
  }
  const [{ id }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assert.ok((await shop.bq("dlq ls orders.dlq", { columns: 80 })).stdout.includes(id));
  assert.ok((await shop.bq("dlq ls orders.dlq")).stdout.includes(fault));
});

test("a terminal gets the first rows and a hint, and a pipe every row under one title", async () => {
  const shop = await new Shop().fail(...orders(1_001));
  const screen = await shop.bq("dlq ls orders.dlq", { columns: 80 });
  assert.equal(screen.stdout.split("\n").length, 52);
  assert.match(screen.stderr, /first 50 messages\. Use --max/);
  assert.equal((await shop.bq("dlq ls orders.dlq")).stdout.split("\n").length, 1_003);
  assert.equal(valuesIn(await shop.bq("dlq ls orders.dlq --json", { columns: 80 })).length, 1_001);
});

test("only a terminal without NO_COLOR gets colour", async () => {
  const shop = await new Shop().fail({ shop: 1 });
  const coloured = async (given: object) =>
    (await shop.bq("stats", given)).stdout.includes("\x1b[");
  assert.equal(await coloured({ columns: 80, env: { NO_COLOR: "" } }), true);
  assert.equal(await coloured({ columns: 80, env: { NO_COLOR: "1" } }), false);
  assert.equal(await coloured({ env: { NO_COLOR: "" } }), false);
});

test("no control character of a message is printed, and JSON keeps its value", async () => {
  const text = "a\x1b]0;title\x07\x1b[2J\r\x7f\x9b31m\x85\u202e\u2066\u061c\u2028z";
  const shop = new Shop();
  const publish = ["publish", ORDER, JSON.stringify({ fault: text, [text]: 1 })];
  assertExitCode(await shop.bq([...publish, "--key", text, "--header", `h=${text}`]));
  await shop.fail();
  const [{ traceId, data }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assert.deepEqual(data, { fault: text, [text]: 1 });
  const more = [
    "dlq show orders.dlq",
    "export orders.dlq",
    `trace ${traceId}`,
    "dlq drop orders.dlq --dry-run",
    `check ${text}`,
    text,
  ];
  for (const line of [...LOOKS, ...more].flatMap((line) => [line, `${line} --json`])) {
    const { stdout, stderr } = await shop.bq(line, { columns: 500, env: { TERM: "dumb" } });
    assert.notEqual(stdout + stderr, "");
    assert.doesNotMatch((stdout + stderr).replaceAll("\n", ""), /[\p{Cc}\p{Bidi_C}\u2028]/u, line);
  }
});

test("the command that dlq groups suggests lists its largest group", async () => {
  const shop = await new Shop().fail({ fault: "it's gone" }, { shop: 1 }, { fault: "it's gone" });
  const [{ count, filter }] = valuesIn(await shop.bq("dlq groups orders.dlq --json"));
  const { stderr } = await shop.bq("dlq groups orders.dlq");
  assert.ok(stderr.includes(`bq dlq ls orders.dlq --where '${filter.replaceAll("'", "'\\''")}'`));
  const listed = valuesIn(await shop.bq(["dlq", "ls", "orders.dlq", "--json", "-w", filter]));
  assert.deepEqual([count, listed.length], [2, 2]);
});

test("a wrong filter is pointed at, before the broker is asked", async () => {
  const { stderr } = assertExitCode(await runBq(["peek", "orders", "-w", "urn:注文 agee>1h"]), 2);
  assert.match(stderr, /\n {2}urn:注文 agee>1h\n {11}\^+\n$/);
});

test("no error of a wrong URL prints its secret", async () => {
  const urls = [
    "reds://user:hunter22@127.0.0.1:1",
    "user:hunter22@127.0.0.1:1",
    "redis://user:hunter22/x@127.0.0.1:1",
    "redis://user:hunter22#x@127.0.0.1:1",
    "redis://user:hunter22?x@127.0.0.1:1",
    "redis://user:hunter22%@127.0.0.1:1",
    "redis://user:hunter22",
    "redis://127.0.0.1:1?password=hunter22&layout=no",
    "amqp://user:hunter22@127.0.0.1:99999",
    "kafka://user:hunter22@127.0.0.1:1?sasl=no",
    "ws://127.0.0.1:1?tokn=hunter22",
    "Endpoint=sb://127.0.0.1:1;SharedAccessKey=hunter22;Other",
    "Endpont=sb://127.0.0.1:1;SharedAccessKey=hunter22",
  ];
  for (const url of urls) {
    for (
      const args of [["stats", "--url", url], ["doctor", `--ulr=${url}`], [url], [
        "peek",
        "q",
        "-n",
        url,
      ]]
    ) {
      const { stdout, stderr } = assertExitCode(await runBq(args), 2);
      assert.doesNotMatch(stdout + stderr, /hunter22/);
    }
  }
});

test("an install command is not taken for a login", () => {
  const text = "add it with 'deno add npm:@bq/redis' or 'deno add npm:ioredis@6.0'";
  assert.equal(redact(text), text);
  const hint = "in the URL: redis://user:password@host:6379";
  assert.equal(redact(`redis://user:password1@a ${hint}`), `redis://***@a ${hint}`);
});

test("an address in an error hides neither the reason nor the host", () => {
  const expected = {
    '{"status":422,"error":"mailbox_full","to":"ada@shop.example"}':
      '{"status":422,"error":"mailbox_full","to":"***@shop.example"}',
    '{"error":{"to":"ada@shop.example"}}': '{"error":{"to":"***@shop.example"}}',
    '{\\"error\\":\\"full\\",\\"to\\":\\"ada@shop.example\\"}':
      '{\\"error\\":\\"full\\",\\"to\\":\\"***@shop.example\\"}',
    "https://mail.example:8443/ada@shop.example": "https://mail.example:***@shop.example",
  };
  for (const [text, shown] of Object.entries(expected)) assert.equal(redact(text), shown);
  const unchanged = [
    "POST https://mail.example/users/ada@shop.example/send failed",
    "POST https://mail.example/users/<email>/send failed",
    '{"url":"https://mail.example/users/ada@shop.example"}',
    "Cannot find file:///app/node_modules/@shop/mail/mod.js",
    "Cannot find file:///C:/app/node_modules/@shop/mail/mod.js",
  ];
  for (const text of unchanged) assert.equal(redact(text), text);
});

test("a secret in a JSON member or in a query is hidden, and a reason is not", () => {
  const expected = {
    '{"user":"ann","password":"hun\\"ter2","email":"ann@shop.example"}':
      '{"user":"ann","password":"***","email":"***@shop.example"}',
    '{\\"x-api-key\\":\\"hunter2\\",\\"code\\":7}': '{\\"x-api-key\\":\\"***\\",\\"code\\":7}',
    "https://api.example/v1?key=hunter2&to=a@b.example":
      "https://api.example/v1?key=***&to=a@b.example",
    "https://api.example/login?pass=hunter2@1": "https://api.example/login?pass=***",
  };
  for (const [text, shown] of Object.entries(expected)) assert.equal(redact(text), shown);
  const harmless = '{"password":"is too short","token":"","token_type":"bearer"}';
  assert.equal(redact(harmless), harmless);
});

test("a login that resembles an address or a path is hidden", () => {
  const logins = [
    "postgres://app:hunter22/x@db/shop",
    "https://hunter22@partner.example/hook",
    "https://a.hunter22@partner.example/hook",
    "https://ab1/hunter22@git.example/shop.git",
    "https://app:1234/hunter22@partner.example/hook",
    "https://first.last:1234/hunter22@partner.example/hook",
    "https://first.last:hunter22/x@partner.example/hook",
    "https://proxy.example/?to=amqp://app:hunter22@broker",
    "https://proxy.example/app:hunter22@db",
    "file://app:hunter22@share/export",
    'redis://app:hunter22,"x@cache',
    '{"user":"app","password":"hunter22@2024"}',
    '{"code":7,"dsn":"scott/hunter22@db:1521/shop"}',
  ];
  for (const login of logins) assert.doesNotMatch(redact(login), /hunter22/);
});

test("a wrong config is a usage error that names it and quotes no value", async () => {
  const configs = {
    "export default { cipher: 'hunter22' }": /'cipher' must be a cipher/,
    "export default { ulr: 'hunter22' }": /'ulr'/,
    "export const url = 'hunter22'": /default export/,
    "throw new Error('no redis://a:hunter22@host')": /no redis:\/\/\*\*\*@host/,
  };
  for (const [text, why] of Object.entries(configs)) {
    const cwd = folderWith({ "bq.config.js": text });
    const { stderr } = assertExitCode(await runBq(["stats"], { cwd }), 2);
    assert.match(stderr, /^error: Cannot use the config 'bq.config.js': /);
    assert.match(stderr, why);
    assert.doesNotMatch(stderr, /hunter22/);
  }
  assert.match(
    assertExitCode(await runBq(["stats", "--config", "no.ts"]), 2).stderr,
    /no such file/,
  );
  assert.match(assertExitCode(await runBq(["stats"]), 2).stderr, /--url.*BQ_URL.*bq\.config\.ts/);
});

test("the help of every command has examples, and the guide names the command", async () => {
  const guide = readFileSync(new URL("../../docs/reference/cli.md", import.meta.url), "utf8");
  const visit = async (path: readonly string[]): Promise<number> => {
    const { stdout } = assertExitCode(await runBq([...path, "--help"]));
    const [, list = ""] = /\nCommands:\n([^]*?)(\n\n|$)/.exec(stdout) ?? [];
    const names = list.match(/(?<=^ {2})(?!help)[a-z]+/gm) ?? [];
    if (names.length === 0) assert.match(stdout, /\nExamples:\n.*bq /, path.join(" "));
    assert.ok(guide.includes(path.at(-1) ?? ""), path.join(" "));
    let commands = names.length === 0 ? 1 : 0;
    for (const name of names) commands += await visit([...path, name]);
    return commands;
  };
  assert.ok(await visit([]) >= 17);
  assert.match(assertExitCode(await runBq([]), 2).stderr, /^Usage: bq/);
  assert.match(assertExitCode(await runBq(["dlq", "redriv"]), 2).stderr, /Did you mean redrive/);
});

test("--version is that of the package", async () => {
  const manifest = readFileSync(new URL("../../cli/deno.json", import.meta.url), "utf8");
  assert.equal((await runBq(["--version"])).stdout, `${JSON.parse(manifest).version}\n`);
});

test("the progress line has the rate and the time left", () => {
  assert.equal(
    progressText(1_000, 4_000, 20_000),
    `██████${"░".repeat(18)} 1,000/4,000  50/s  60s left`,
  );
  assert.equal(progressText(1_000, undefined, 500), "1,000 read  2,000/s");
});

test("a digest, a UUID and a sentence are not taken for ciphertexts", () => {
  const data = { sha: "0f".repeat(32), id: crypto.randomUUID(), text: "A word. ".repeat(10) };
  assert.deepEqual(maskEncrypted({ ...data, list: [btoa("Secret ".repeat(5))] }), {
    ...data,
    list: ["[encrypted]"],
  });
});

test("the body of a poison record is shown with masks, and says when it is cut", async () => {
  const shop = new Shop();
  const ciphertext = btoa("Secret?".repeat(6)).replaceAll("/", "\\/");
  const raw = `{"data":{"email":"${ciphertext}","note":"${"and more ".repeat(300)}"`;
  const stdin = JSON.stringify({ queue: "orders.dlq", body: JSON.stringify({ raw }) });
  assertExitCode(await shop.bq("import - -y", { stdin }));
  const { stdout, stderr } = assertExitCode(await shop.bq("dlq show orders.dlq", { columns: 80 }));
  assert.ok(stdout.includes('\\"email\\":\\"[encrypted]\\"'), stdout);
  assert.match(
    stderr,
    /Showing the first 2,000 of [\d,]+ characters; pass --full to see everything/,
  );
});

test("no command shortens a text that does not go to a terminal", async () => {
  const [fault, note, raw] = ["fault", "note", "raw"].map((name) =>
    `${"and more ".repeat(3_000)}${name}`
  );
  const shop = await new Shop().fail({ fault: fault!, note: note! });
  const stdin = JSON.stringify({ queue: "broken.dlq", body: raw });
  assertExitCode(await shop.bq("import - -y", { stdin }));
  const [{ traceId }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  const wanted = {
    "peek orders.dlq": [note],
    "dlq ls orders.dlq": [fault],
    "dlq show orders.dlq": [note, `error      ${fault}`],
    "dlq show broken.dlq": [raw],
    [`trace ${traceId} orders`]: [fault],
    "export orders.dlq": [note, fault],
    "dlq redrive orders.dlq --dry-run": [fault],
    "dlq edit orders.dlq --set shop=1 --dry-run": [fault],
    "dlq drop orders.dlq --dry-run": [fault],
    "dlq drop orders.dlq --yes": [fault],
  };
  for (const [line, texts] of Object.entries(wanted)) {
    const { stdout, stderr } = assertExitCode(await shop.bq(line));
    const all = stdout + stderr;
    assert.deepEqual(
      { line, isWhole: texts.every((text) => all.includes(text!)), hasCut: all.includes("…") },
      { line, isWhole: true, hasCut: false },
    );
  }
});
