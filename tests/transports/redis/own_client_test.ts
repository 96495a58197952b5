/**
 * The transport's own client encodes commands, and traces them only while a tracer listens.
 *
 * @module
 */

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { tracingChannel } from "node:diagnostics_channel";
import { Redis } from "ioredis";
import type { RedisArgument, RedisClient } from "@bq/redis";
import { type ResolvedOptions, resolveOptions } from "../../../transports/redis/options.ts";
import { ioredisFactory } from "../../../transports/redis/clients/ioredis.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../fixtures/brokers/mod.ts";
import { test } from "../../fixtures/harness.ts";

const COMMANDS = "ioredis:command";
const TEXT = "the text of a body";

async function ownClient(options: ResolvedOptions): Promise<RedisClient> {
  return await (await ioredisFactory(options))(new AbortController().signal, false);
}

/** A body that counts its conversions to a string. */
class Watched {
  texts = 0;
  readonly bytes: Buffer = Object.assign(Buffer.from("a body"), {
    toString: (): string => {
      this.texts++;
      return TEXT;
    },
  });
}

/** A command whose arguments ioredis shows to tracers in full. */
const evaluate = (body: Uint8Array): RedisArgument[] => ["EVAL", "return 7", "1", "k", body];

/** The trace message of a command. */
interface TraceMessage {
  readonly args: readonly string[];
  readonly result?: unknown;
}

/** Subscribes to the steps as a tracer does. The result unsubscribes. */
function listen(traced: string[], ...steps: ("start" | "asyncEnd" | "error")[]): () => void {
  const tracer = Object.fromEntries(steps.map((step) => [step, (message: unknown): void => {
    const { args, result = "" } = message as TraceMessage;
    if (args.at(-1) === TEXT) traced.push(`${step} ${result}`.trim());
  }]));
  const channel = tracingChannel(COMMANDS);
  channel.subscribe(tracer as never);
  return () => void channel.unsubscribe(tracer as never);
}

for (const cluster of [false, true]) {
  const kind = cluster ? "a cluster" : "one server";
  const ignore = await absentRedis({ cluster });
  const broker = brokerOfFile(ignore, () => startRedis({ cluster }));

  // The cluster client of ioredis lets its timers run out after it has disconnected.
  const sanitize = !cluster;

  const live = (
    name: string,
    work: (client: RedisClient, body: Watched) => Promise<void>,
    connection: { readonly enableOfflineQueue?: boolean; readonly keyPrefix?: string } = {},
  ): void => {
    test(`${name}, ${kind}`, async () => {
      const { url } = broker();
      const where = resolveOptions({
        ...(cluster ? { cluster: [url] } : { url }),
        clientOptions: connection,
      });
      const client = await ownClient(where);
      try {
        if (connection.enableOfflineQueue !== true) {
          await client.connect?.();
          // Connect to the node first: its own client writes the commands that wait for it.
          await client.call(evaluate(Buffer.from("the first")), "k");
        }
        await work(client, new Watched());
      } finally {
        await client.close?.();
      }
    }, { ignore, sanitize });
  };

  live("no argument becomes a text while no tracer listens", async (client, body) => {
    assert.equal(await client.call(evaluate(body.bytes), "k"), 7);
    await assert.rejects(client.call(["EVAL", "no script", "1", "k", body.bytes], "k"));
    assert.equal(body.texts, 0);
  });

  live(
    "a tracer that subscribes later sees every command until it unsubscribes",
    async (client, body) => {
      const traced: string[] = [];
      await client.call(evaluate(body.bytes), "k");
      const end = listen(traced, "start", "asyncEnd");
      try {
        assert.equal(await client.call(evaluate(body.bytes), "k"), 7);
        assert.deepEqual(traced, ["start", "asyncEnd 7"]);
      } finally {
        end();
      }
      const { texts } = body;
      assert.ok(texts > 0, "the body notices when a text is made of it");
      await client.call(evaluate(body.bytes), "k");
      assert.deepEqual([traced.length, body.texts], [2, texts]);
    },
  );

  live("a tracer that subscribes only to errors sees them", async (client, body) => {
    const traced: string[] = [];
    const end = listen(traced, "error");
    try {
      await client.call(evaluate(body.bytes), "k");
      await assert.rejects(client.call(["EVAL", "no script", "1", "k", body.bytes], "k"));
      assert.deepEqual(traced, ["error"]);
    } finally {
      end();
    }
  });

  live("the client encodes every kind of argument", async (client) => {
    for (const text of ["", "a\r\nb", "x".repeat(10), "x".repeat(9_999), "caf\u00e9 \u{1f600}"]) {
      const args = [Uint8Array.of(0xff, 13, 10), text, new Uint8Array(0)];
      const reply = await client.call(["EVAL", "return ARGV", "1", "k", ...args], "k");
      assert.deepEqual(reply, args.map((one) => Buffer.from(one as string)));
    }
  });

  live("commands that begin alike keep their own arguments", async (client) => {
    const one = Uint8Array.of(1);
    const calls = [
      ["a", one],
      ["a", "\u00e9"],
      ["a", one, one],
      ["b", one],
      ["b"],
      ["b", "\u00e9"],
      ["b", one],
      [],
    ];
    const replies = calls.map((args) =>
      client.call(["EVAL", "return ARGV", "1", "k", ...args], "k")
    );
    assert.deepEqual(
      await Promise.all(replies),
      calls.map((args) => args.map((argument) => Buffer.from(argument as string))),
    );
  });

  live("the client option keyPrefix reaches the keys of a script", async (client) => {
    assert.equal(String(await client.call(["EVAL", "return KEYS[1]", "1", "k"], "k")), "app:k");
  }, { keyPrefix: "app:" });

  // A cluster never lets a command wait.
  if (cluster) continue;
  live("a tracer that subscribes while a command is queued sees it once", async (client, body) => {
    const traced: string[] = [];
    const answer = client.call(evaluate(body.bytes), "k");
    const end = listen(traced, "start");
    try {
      assert.equal(await answer, 7);
      assert.deepEqual(traced, ["start"]);
    } finally {
      end();
    }
  }, { enableOfflineQueue: true });
}

test("other ioredis clients stay unchanged", async () => {
  const mine = new Redis({ lazyConnect: true });
  const { sendCommand } = mine;
  await ownClient(resolveOptions({ url: "redis://127.0.0.1:1" }));
  for (const one of [mine, new Redis({ lazyConnect: true })]) {
    assert.equal(one.sendCommand, sendCommand);
    one.disconnect();
  }
});
