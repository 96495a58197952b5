/**
 * Tests that `bq stats <queue>` and the inspector show each URN's last error while its messages are
 * waiting for a retry (`features/operations/status/urns.ts`). Also tests the warning about `--host`
 * in `cli/commands/serve.ts`.
 *
 * @module
 * @level short
 */

import { inspector } from "@bq/cli/inspector";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { crewTest, DAY_MS } from "./crew.ts";
import { ORDER } from "./shop.ts";

crewTest(
  "stats <queue> and the inspector show a URN's failures, sanitized last error and next step",
  async (crew) => {
    const client = crew.client();
    const worker = crew.client("web-1", { maxAttempts: 8, retry: { baseMs: DAY_MS } });
    let lastId = "";
    for (let n = 0; n < 6; n++) lastId = await client.publish(ORDER, { n });
    // The error contains HTML, a terminal escape sequence and a password.
    const error = new Error("<b>refused\x1b[2J by smtp://app:hunter22@mail");
    void worker.handle(ORDER, () => Promise.reject(error)).run({ concurrency: 1 });
    await eventually(async () =>
      assert.equal(valuesIn(await crew.bq("stats orders --json"))[0].urns?.[0].failed, 6)
    );

    const { stdout } = assertExitCode(await crew.bq("stats orders"));
    // The columns are URN, HANDLED, FAILED and TYPICAL (the run time).
    assert.match(stdout, new RegExp(`${ORDER} +0 +6 +\\S+ m?s\n`));
    assert.match(stdout, new RegExp(`message ${lastId}:\n  <b>refused.* by smtp://\\*\\*\\*@mail`));
    assert.match(stdout, /See below for each URN's last error/);
    assert.match(assertExitCode(await crew.bq("stats")).stdout, /Run 'bq stats orders'/);
    assert.ok(!stdout.includes("\x1b"), `an escape was printed: ${JSON.stringify(stdout)}`);
    assert.doesNotMatch(assertExitCode(await crew.bq("stats")).stdout, /refused/);

    const serve = inspector(client, { authorize: () => true });
    const page = await (await serve(new Request("http://localhost/messages?queue=orders"))).text();
    for (
      const part of [">failing<", "Next step:", "6 failed", "&lt;b&gt;refused", `?id=${lastId}`]
    ) {
      assert.ok(page.includes(part), `'${part}' is missing from: ${page}`);
    }
    assert.doesNotMatch(page, /hunter22/);
  },
);

const HOSTS = [
  { host: "0.0.0.0", warns: true },
  { host: "::", warns: true },
  { host: "127.example.com", warns: true },
  { host: "127.0.0.1", warns: false },
  { host: "localhost", warns: false },
  { host: "::1", warns: false },
];

for (const { host, warns } of HOSTS) {
  const outcome = warns ? "is not loopback, so it warns" : "is loopback, so it does not warn";
  crewTest(`serve --host ${host} ${outcome} of an unencrypted token`, async (crew) => {
    // The invalid public URL makes the command exit before it listens.
    const { stderr } = await crew.bq(`serve --host ${host} --public-url nowhere`);
    assert.match(stderr, /nowhere/);
    assert.equal(/warning: .*token.*unencrypted/.test(stderr), warns, stderr);
  });
}
