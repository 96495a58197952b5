/**
 * Tests which error a request reports when every host of a URL fails
 * (`transports/pulsar/connecting/hosts.ts`). Only a failed redirect makes a worker replace a
 * consumer whose topic has moved.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { Hosts } from "../../../transports/pulsar/connecting/hosts.ts";
import { RedirectError } from "../../../transports/pulsar/errors.ts";
import { test } from "../../fixtures/harness.ts";

const failedRedirect = new RedirectError("the owner is unreachable");

function requestFrom(answers: Readonly<Record<string, Error | string>>): Promise<string> {
  return new Hosts("ws://a,b").requestWithFailover(new AbortController().signal, (host) => {
    const answer = answers[host]!;
    return answer instanceof Error ? Promise.reject(answer) : Promise.resolve(answer);
  });
}

test("a failed redirect is reported even if the next host is down", async () => {
  await assert.rejects(requestFrom({ a: failedRedirect, b: new Error("refused") }), failedRedirect);
});

test("the next host is still tried after a failed redirect", async () => {
  assert.equal(await requestFrom({ a: failedRedirect, b: "statistics" }), "statistics");
});
