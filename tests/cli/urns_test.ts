/**
 * `bq stats <queue>` and the page of a queue show the error of messages that wait for a retry.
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
  "the command and the page show each URN, its last error and the next step",
  async (crew) => {
    const client = crew.client();
    const worker = crew.client("web-1", { maxAttempts: 8, retry: { baseMs: DAY_MS } });
    let id = "";
    for (let n = 0; n < 6; n++) id = await client.publish(ORDER, { n });
    const error = new Error("<b>refused\x1b[2J by smtp://app:hunter22@mail");
    void worker.handle(ORDER, () => Promise.reject(error)).run({ concurrency: 1 });
    await eventually(async () =>
      assert.equal(valuesIn(await crew.bq("stats orders --json"))[0].urns?.[0].failed, 6)
    );

    const { stdout } = assertExitCode(await crew.bq("stats orders"));
    assert.match(stdout, new RegExp(`${ORDER} +0 +6 +\\S+ m?s\n`));
    assert.match(stdout, new RegExp(`message ${id}:\n  <b>refused.* by smtp://\\*\\*\\*@mail`));
    assert.match(stdout, /See below for each URN's last error/);
    assert.match(assertExitCode(await crew.bq("stats")).stdout, /Run 'bq stats orders'/);
    assert.ok(!stdout.includes("\x1b"));
    assert.doesNotMatch(assertExitCode(await crew.bq("stats")).stdout, /refused/);

    const serve = inspector(client, { authorize: () => true });
    const page = await (await serve(new Request("http://localhost/messages?queue=orders"))).text();
    for (const part of [">failing<", "Next step:", "6 failed", "&lt;b&gt;refused", `?id=${id}`]) {
      assert.ok(page.includes(part), part);
    }
    assert.doesNotMatch(page, /hunter22/);
  },
);

crewTest("serve warns of an address that is not loopback", async (crew) => {
  const warns = async (host: string): Promise<boolean> => {
    // The wrong public URL ends the command before it listens.
    const { stderr } = await crew.bq(`serve --host ${host} --public-url nowhere`);
    assert.match(stderr, /nowhere/);
    return /warning: .*token.*unencrypted/.test(stderr);
  };
  for (const host of ["0.0.0.0", "::", "127.example.com"]) assert.ok(await warns(host), host);
  for (const host of ["127.0.0.1", "localhost", "::1"]) assert.ok(!await warns(host), host);
});
