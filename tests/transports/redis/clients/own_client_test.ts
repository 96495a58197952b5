/**
 * Tests the transport's _own_ clients, which it creates with ioredis when the user passes none
 * (`transports/redis/clients/own.ts`), and its use of undocumented ioredis members
 * (`transports/redis/internals.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { Cluster, Command, Redis } from "ioredis";
import type { RedisClient } from "@bq/redis";
import { ioredisClient } from "../../../../transports/redis/clients/ioredis.ts";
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

  const testWithOwnClient = (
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

  testWithOwnClient(
    "call() sends binary, empty, long and non-ASCII arguments unchanged",
    async (client) => {
      for (const text of ["", "a\r\nb", "x".repeat(10), "x".repeat(9_999), "caf\u00e9 \u{1f600}"]) {
        const args = [Uint8Array.of(0xff, 13, 10), text, new Uint8Array(0)];
        const reply = await client.call(["EVAL", "return ARGV", "1", "k", ...args], "k");
        assert.deepEqual(reply, args.map((arg) => Buffer.from(arg as string)));
      }
    },
  );

  testWithOwnClient("clientOptions.keyPrefix is applied to a script's keys", async (client) => {
    assert.equal(String(await client.call(["EVAL", "return KEYS[1]", "1", "k"], "k")), "app:k");
    assert.equal(client.keyPrefix, "app:");
  }, { keyPrefix: "app:" });
}

test("ioredisClient() adapts a client that has no isCluster or options member", () => {
  const clients = [new Redis({ lazyConnect: true }), new Cluster([], { lazyConnect: true })];
  assert.deepEqual(clients.map(({ isCluster }) => isCluster), [false, true]);
  const adapted = clients.map((client) =>
    ioredisClient(Object.assign(client, { isCluster: undefined, options: undefined }) as never)
  );
  assert.deepEqual(adapted.map(({ cluster, keyPrefix }) => ({ cluster, keyPrefix })), [
    { cluster: false, keyPrefix: "" },
    { cluster: true, keyPrefix: "" },
  ]);
});

test("hideCommand() leaves an error without a command unchanged", () => {
  const error = new Error("WRONGPASS");
  hideCommand(error);
  assert.deepEqual(error, new Error("WRONGPASS"));
});

test("a memory-releasing call returns the reply, and clears ioredis's arguments and reply array", async () => {
  const reply = ["body"];
  const sent: Command[] = [];
  const sendCommand = (command: Command): Promise<unknown> => {
    assert.deepEqual(command.args, ["k"]);
    sent.push(command);
    return Promise.resolve(reply);
  };
  const call = createMemoryReleasingCall({ options: {}, sendCommand }, Command as never)!;
  assert.deepEqual(await call("LPOP", ["k"]), ["body"]);
  assert.deepEqual(sent[0]!.args, []);
  assert.deepEqual(reply, [null]);
});

test("createMemoryReleasingCall() supports the installed version of ioredis", () => {
  const client = new Redis({ lazyConnect: true });
  assert.notEqual(createMemoryReleasingCall(client as never, Command as never), undefined);
});

const SUPPORTED_CLIENT = { options: {}, sendCommand: () => assert.fail("a command was sent") };
const UNSUPPORTED: readonly { what: string; client: object; commandClass: unknown }[] = [
  { what: "a client without sendCommand()", client: { options: {} }, commandClass: Command },
  { what: "a missing Command class", client: SUPPORTED_CLIENT, commandClass: undefined },
  { what: "a Command class without args", client: SUPPORTED_CLIENT, commandClass: class {} },
  {
    what: "a client with keyPrefix",
    client: { ...SUPPORTED_CLIENT, options: { keyPrefix: "a" } },
    commandClass: Command,
  },
  {
    what: "a client with auto-pipelining",
    client: { ...SUPPORTED_CLIENT, options: { enableAutoPipelining: true } },
    commandClass: Command,
  },
];

for (const { what, client, commandClass } of UNSUPPORTED) {
  test(`createMemoryReleasingCall() returns undefined for ${what}`, () => {
    assert.equal(createMemoryReleasingCall(client, commandClass as never), undefined);
  });
}
