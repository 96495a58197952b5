/**
 * The ioredis clients that the transport makes, and the members of ioredis that are not documented.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { Cluster, Command, Redis } from "ioredis";
import { ioredisClient, type RedisClient } from "@bq/redis";
import { resolveOptions } from "../../../../transports/redis/options.ts";
import { ownClients } from "../../../../transports/redis/clients/own.ts";
import { createMemoryReleasingCall, hideCommand } from "../../../../transports/redis/internals.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { context } from "../../../fixtures/context.ts";
import { test } from "../../../fixtures/harness.ts";

for (const cluster of [false, true]) {
  const kind = cluster ? "a cluster" : "one server";
  const ignore = await absentRedis({ cluster });
  const broker = brokerOfFile(ignore, () => startRedis({ cluster }));

  const live = (
    name: string,
    work: (client: RedisClient) => Promise<void>,
    clientOptions = {},
  ): void => {
    test(`${name}, ${kind}`, async () => {
      const { url } = broker();
      const options = resolveOptions({
        ...(cluster ? { cluster: [url] } : { url }),
        clientOptions,
      });
      const clients = await ownClients(options, context());
      const client = await clients.make(new AbortController().signal);
      try {
        await client.connect?.();
        await work(client);
      } finally {
        await Promise.all([client.close?.(), clients.close()]);
      }
    }, { ignore });
  };

  live("the client sends every kind of argument", async (client) => {
    for (const text of ["", "a\r\nb", "x".repeat(10), "x".repeat(9_999), "caf\u00e9 \u{1f600}"]) {
      const args = [Uint8Array.of(0xff, 13, 10), text, new Uint8Array(0)];
      const reply = await client.call(["EVAL", "return ARGV", "1", "k", ...args], "k");
      assert.deepEqual(reply, args.map((one) => Buffer.from(one as string)));
    }
  });

  live("the client option keyPrefix reaches the keys of a script", async (client) => {
    assert.equal(String(await client.call(["EVAL", "return KEYS[1]", "1", "k"], "k")), "app:k");
    assert.equal(client.keyPrefix, "app:");
  }, { keyPrefix: "app:" });
}

test("a client and an error without the undocumented members still work", () => {
  const clients = [new Redis({ lazyConnect: true }), new Cluster([], { lazyConnect: true })];
  assert.deepEqual(clients.map(({ isCluster }) => isCluster), [false, true]);
  const adapted = clients.map((client) =>
    ioredisClient(Object.assign(client, { isCluster: undefined, options: undefined }) as never)
  );
  assert.deepEqual(adapted.map(({ cluster, keyPrefix }) => [cluster, keyPrefix]), [[false, ""], [
    true,
    "",
  ]]);
  const error = new Error("WRONGPASS");
  hideCommand(error);
  assert.deepEqual(error, new Error("WRONGPASS"));
});

test("a command and its reply are emptied after the call, where ioredis has the members", async () => {
  const reply = ["body"];
  const sent: Command[] = [];
  const sendCommand = (command: Command): Promise<unknown> => {
    assert.deepEqual(command.args, ["k"]);
    sent.push(command);
    return Promise.resolve(reply);
  };
  const [client, Class] = [{ options: {}, sendCommand }, Command as never];
  assert.deepEqual(await createMemoryReleasingCall(client, Class)!("LPOP", ["k"]), ["body"]);
  assert.deepEqual([sent[0]!.args, reply], [[], [null]]);

  assert.notEqual(
    createMemoryReleasingCall(new Redis({ lazyConnect: true }) as never, Class),
    undefined,
  );
  assert.equal(createMemoryReleasingCall({ options: {} }, Class), undefined);
  assert.equal(createMemoryReleasingCall(client, undefined), undefined);
  assert.equal(createMemoryReleasingCall(client, class {}), undefined);
  for (const options of [{ keyPrefix: "a" }, { enableAutoPipelining: true }]) {
    assert.equal(createMemoryReleasingCall({ options, sendCommand }, Class), undefined);
  }
});
