/**
 * Tests what `bq` prints (`cli/terminal/` and `cli/text/`): tables, colour, control characters,
 * secrets, help and usage errors, which exit with 2.
 *
 * A command runs on a terminal if it is given `columns`, and otherwise writes to a pipe. `hunter2`
 * and `hunter22` are passwords.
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
import { assertExitCode, folderWith, runBq, type Surroundings, valuesIn } from "./command.ts";
import { ORDER, orders, Shop } from "./shop.ts";

const TABLE_COMMANDS = ["stats", "peek orders.dlq", "dlq ls orders.dlq", "dlq groups orders.dlq"];

test("a table is truncated to the terminal's width, but not in a pipe", async () => {
  const fault = `注文が見つかりません 👩‍👩‍👧 ${"and more ".repeat(30)}end`;
  const shop = await new Shop().fail({ fault }, { shop: 7 });
  for (const command of TABLE_COMMANDS) {
    for (const columns of [24, 60, 80, 132]) {
      const { stdout } = assertExitCode(await shop.bq(command, { columns }));
      const tooWide = stdout.trimEnd().split("\n").filter((line) => stringWidth(line) > columns);
      assert.deepEqual(tooWide, [], `'${command}' exceeds ${columns} columns:\n${stdout}`);
    }
  }

  // Ids are truncated last, because users copy them into other commands.
  const [{ id }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  const terminal = await shop.bq("dlq ls orders.dlq", { columns: 80 });
  assert.ok(terminal.stdout.includes(id), terminal.stdout);

  const piped = await shop.bq("dlq ls orders.dlq");
  assert.ok(piped.stdout.includes(fault), piped.stdout);
});

test("dlq ls prints 50 rows on a terminal, and all rows to a pipe or as JSON", async () => {
  // Rows are printed in pages of 1,000, and the second page must not repeat the header.
  const shop = await new Shop().fail(...orders(1_001));
  const screen = await shop.bq("dlq ls orders.dlq", { columns: 80 });
  // The two extra lines are the header and the empty string after the last line break.
  assert.equal(screen.stdout.split("\n").length, 50 + 2);
  assert.match(screen.stderr, /first 50 messages\. Use --max/);
  assert.equal((await shop.bq("dlq ls orders.dlq")).stdout.split("\n").length, 1_001 + 2);
  assert.equal(valuesIn(await shop.bq("dlq ls orders.dlq --json", { columns: 80 })).length, 1_001);
});

test("only a terminal without NO_COLOR gets colour", async () => {
  const shop = await new Shop().fail({ shop: 1 });
  const hasColour = async (surroundings: Surroundings) =>
    (await shop.bq("stats", surroundings)).stdout.includes("\x1b[");
  assert.equal(await hasColour({ columns: 80, env: { NO_COLOR: "" } }), true);
  assert.equal(await hasColour({ columns: 80, env: { NO_COLOR: "1" } }), false);
  assert.equal(await hasColour({ env: { NO_COLOR: "" } }), false);
});

test("a message's control characters are escaped, and --json preserves the data", async () => {
  const text = "a\x1b]0;title\x07\x1b[2J\r\x7f\x9b31m\x85\u202e\u2066\u061c\u2028z";
  const shop = new Shop();
  const publish = ["publish", ORDER, JSON.stringify({ fault: text, [text]: 1 })];
  assertExitCode(await shop.bq([...publish, "--key", text, "--header", `h=${text}`]));
  await shop.fail();
  const [{ traceId, data }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  assert.deepEqual(data, { fault: text, [text]: 1 });

  const commands = [
    ...TABLE_COMMANDS,
    "dlq show orders.dlq",
    "export orders.dlq",
    `trace ${traceId}`,
    "dlq drop orders.dlq --dry-run",
    `check ${text}`,
    text,
  ];
  for (const line of commands.flatMap((command) => [command, `${command} --json`])) {
    const { stdout, stderr } = await shop.bq(line, { columns: 500, env: { TERM: "dumb" } });
    const output = stdout + stderr;
    const details = JSON.stringify({ line, output });
    assert.notEqual(output, "", details);
    assert.doesNotMatch(output.replaceAll("\n", ""), /[\p{Cc}\p{Bidi_C}\u2028]/u, details);
  }
});

test("the command that dlq groups suggests lists its largest group", async () => {
  const shop = await new Shop().fail({ fault: "it's gone" }, { shop: 1 }, { fault: "it's gone" });
  const [{ count, filter }] = valuesIn(await shop.bq("dlq groups orders.dlq --json"));
  const { stderr } = await shop.bq("dlq groups orders.dlq");
  const suggestion = `bq dlq ls orders.dlq --where '${filter.replaceAll("'", "'\\''")}'`;
  assert.ok(stderr.includes(suggestion), stderr);
  const listed = valuesIn(await shop.bq(["dlq", "ls", "orders.dlq", "--json", "-w", filter]));
  assert.equal(count, 2);
  assert.equal(listed.length, 2);
});

test("an invalid filter term is marked with carets, before a broker is needed", async () => {
  const { stderr } = assertExitCode(await runBq(["peek", "orders", "-w", "urn:注文 agee>1h"]), 2);
  // The indent is 2 columns, and "urn:注文 " is 9, because each CJK character takes two.
  assert.match(stderr, /\n {2}urn:注文 agee>1h\n {11}\^+\n$/);
});

test("a usage error does not print the secret in an invalid or misplaced URL", async () => {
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
    const commands = [["stats", "--url", url], ["doctor", `--ulr=${url}`], [url], [
      "peek",
      "q",
      "-n",
      url,
    ]];
    for (const args of commands) {
      const { code, stdout, stderr } = await runBq(args);
      const details = `'${args.join(" ")}' exited with ${code}: ${stdout}${stderr}`;
      assert.equal(code, 2, details);
      assert.doesNotMatch(stdout + stderr, /hunter22/, details);
    }
  }
});

test("redact() does not mistake an install command for credentials", () => {
  const text = "add it with 'deno add npm:@bq/redis' or 'deno add npm:ioredis@6.0'";
  assert.equal(redact(text), text);
});

test("redact() keeps the placeholder user:password, but masks a similar real login", () => {
  const hint = "in the URL: redis://user:password@host:6379";
  assert.equal(redact(`redis://user:password1@a ${hint}`), `redis://***@a ${hint}`);
});

test("redact() masks an email address, but keeps its host and the error's reason", () => {
  const redactedByInput = {
    '{"status":422,"error":"mailbox_full","to":"ada@shop.example"}':
      '{"status":422,"error":"mailbox_full","to":"***@shop.example"}',
    '{"error":{"to":"ada@shop.example"}}': '{"error":{"to":"***@shop.example"}}',
    '{\\"error\\":\\"full\\",\\"to\\":\\"ada@shop.example\\"}':
      '{\\"error\\":\\"full\\",\\"to\\":\\"***@shop.example\\"}',
    "https://mail.example:8443/ada@shop.example": "https://mail.example:***@shop.example",
  };
  for (const [text, shown] of Object.entries(redactedByInput)) assert.equal(redact(text), shown);
});

test("redact() keeps a URL whose only @ is in its path", () => {
  const unchanged = [
    "POST https://mail.example/users/ada@shop.example/send failed",
    "POST https://mail.example/users/<email>/send failed",
    '{"url":"https://mail.example/users/ada@shop.example"}',
    "Cannot find file:///app/node_modules/@shop/mail/mod.js",
    "Cannot find file:///C:/app/node_modules/@shop/mail/mod.js",
  ];
  for (const text of unchanged) assert.equal(redact(text), text);
});

test("redact() masks a secret in a JSON member or a query parameter", () => {
  const redactedByInput = {
    '{"user":"ann","password":"hun\\"ter2","email":"ann@shop.example"}':
      '{"user":"ann","password":"***","email":"***@shop.example"}',
    '{\\"x-api-key\\":\\"hunter2\\",\\"code\\":7}': '{\\"x-api-key\\":\\"***\\",\\"code\\":7}',
    "https://api.example/v1?key=hunter2&to=a@b.example":
      "https://api.example/v1?key=***&to=a@b.example",
    "https://api.example/login?pass=hunter2@1": "https://api.example/login?pass=***",
  };
  for (const [text, shown] of Object.entries(redactedByInput)) assert.equal(redact(text), shown);
});

test("redact() keeps a validation message, an empty token and a token type", () => {
  const harmless = '{"password":"is too short","token":"","token_type":"bearer"}';
  assert.equal(redact(harmless), harmless);
});

test("redact() masks credentials that resemble an email address or a path", () => {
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

const INVALID_CONFIGS = [
  {
    what: "has an invalid cipher",
    source: "export default { cipher: 'hunter22' }",
    error: /'cipher' must be a cipher/,
  },
  { what: "has an unknown key", source: "export default { ulr: 'hunter22' }", error: /'ulr'/ },
  {
    what: "has no default export",
    source: "export const url = 'hunter22'",
    error: /default export/,
  },
  {
    what: "throws",
    source: "throw new Error('no redis://a:hunter22@host')",
    error: /no redis:\/\/\*\*\*@host/,
  },
];

for (const { what, source, error } of INVALID_CONFIGS) {
  test(`if the config ${what}, the usage error names the file but no secret`, async () => {
    const cwd = folderWith({ "bq.config.js": source });
    const { stderr } = assertExitCode(await runBq(["stats"], { cwd }), 2);
    assert.match(stderr, /^error: Cannot use the config 'bq.config.js': /);
    assert.match(stderr, error);
    assert.doesNotMatch(stderr, /hunter22/);
  });
}

test("a --config file that does not exist is a usage error", async () => {
  const { stderr } = assertExitCode(await runBq(["stats", "--config", "no.ts"]), 2);
  assert.match(stderr, /no such file/);
});

test("without a broker, the usage error lists the three ways to configure one", async () => {
  assert.match(assertExitCode(await runBq(["stats"]), 2).stderr, /--url.*BQ_URL.*bq\.config\.ts/);
});

test("every command has examples in its help, and is named in the CLI reference", async () => {
  const reference = readFileSync(new URL("../../docs/reference/cli.md", import.meta.url), "utf8");
  /** Checks a command and its subcommands, and returns the number of leaf commands. */
  const assertDocumented = async (path: readonly string[]): Promise<number> => {
    const { stdout } = assertExitCode(await runBq([...path, "--help"]));
    const [, list = ""] = /\nCommands:\n([^]*?)(\n\n|$)/.exec(stdout) ?? [];
    const names = list.match(/(?<=^ {2})(?!help)[a-z]+/gm) ?? [];
    const isLeaf = names.length === 0;
    if (isLeaf) assert.match(stdout, /\nExamples:\n.*bq /, `'${path.join(" ")}' has no example`);
    // The reference has the full command, or lists the subcommand on its parent's line.
    const isNamed = reference.includes(`\`${path.join(" ")}`) ||
      reference.split("\n").some((line) => path.every((word) => line.includes(`\`${word}\``)));
    assert.ok(isNamed, `the reference omits '${path.join(" ")}'`);
    let commands = isLeaf ? 1 : 0;
    for (const name of names) commands += await assertDocumented([...path, name]);
    return commands;
  };
  // The lower bound shows that the lists of commands were parsed.
  const commandCount = await assertDocumented([]);
  assert.ok(commandCount >= 17, `found only ${commandCount} commands`);
});

test("bq without a command prints its usage, and exits with 2", async () => {
  assert.match(assertExitCode(await runBq([]), 2).stderr, /^Usage: bq/);
});

test("a misspelt subcommand is a usage error that suggests the nearest name", async () => {
  assert.match(assertExitCode(await runBq(["dlq", "redriv"]), 2).stderr, /Did you mean redrive/);
});

test("--version prints the package's version", async () => {
  const manifest = readFileSync(new URL("../../cli/deno.json", import.meta.url), "utf8");
  assert.equal((await runBq(["--version"])).stdout, `${JSON.parse(manifest).version}\n`);
});

test("progressText() shows a bar, the rate and the time left", () => {
  // A quarter is done after 20 s, so 6 of the bar's 24 cells are filled, and 60 s remain.
  assert.equal(
    progressText(1_000, 4_000, 20_000),
    `██████${"░".repeat(18)} 1,000/4,000  50/s  60s left`,
  );
});

test("without a total, progressText() shows only the count and the rate", () => {
  assert.equal(progressText(1_000, undefined, 500), "1,000 read  2,000/s");
});

test("maskEncrypted() masks base64, but not a digest, a UUID or a sentence", () => {
  const data = { sha: "0f".repeat(32), id: crypto.randomUUID(), text: "A word. ".repeat(10) };
  assert.deepEqual(maskEncrypted({ ...data, list: [btoa("Secret ".repeat(5))] }), {
    ...data,
    list: ["[encrypted]"],
  });
});

test("dlq show masks ciphertext in a poison body, and reports truncating the body", async () => {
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

test("no command truncates long text when it writes to a pipe", async () => {
  const padding = "and more ".repeat(3_000);
  const fault = `${padding}fault`;
  const note = `${padding}note`;
  const raw = `${padding}raw`;
  const shop = await new Shop().fail({ fault, note });
  const stdin = JSON.stringify({ queue: "broken.dlq", body: raw });
  assertExitCode(await shop.bq("import - -y", { stdin }));
  const [{ traceId }] = valuesIn(await shop.bq("dlq ls orders.dlq --json"));
  const textsByCommand = {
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
  for (const [line, texts] of Object.entries(textsByCommand)) {
    const { stdout, stderr } = assertExitCode(await shop.bq(line));
    const output = stdout + stderr;
    assert.deepEqual(
      {
        line,
        isWhole: texts.every((text) => output.includes(text)),
        hasEllipsis: output.includes("…"),
      },
      { line, isWhole: true, hasEllipsis: false },
    );
  }
});
