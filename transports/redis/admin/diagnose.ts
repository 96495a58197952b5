/**
 * Implements the transport's `diagnose`: read-only checks for anything on a Redis server that could
 * lose or stall messages. Each check returns _faults_: problems, each with advice in `cure`.
 * `runCheck` turns them into findings. It reports the check's `ok` text if there are no faults, and
 * its `needs` text if the check itself fails.
 *
 * @module
 */

import {
  type Clock,
  type DiagnoseOptions,
  type Fault,
  type Finding,
  runCheck,
  skewFaults,
} from "@bq/core/transport";
import { countMessages, crashKeyFaults } from "./admin.ts";
import { type RedisReply, replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import type { QueueLayout } from "../layouts/layout.ts";
import { storedQueues } from "./listing.ts";
import { FORBIDDEN } from "../lua/scripts.ts";
import type { ResolvedOptions } from "../options.ts";
import { checkServer } from "../connecting/server_checks.ts";

/**
 * The commands that workers use to move messages, for testing against the server's ACL. They have
 * dummy arguments because the test also checks the argument count. `key` stands for each queue key.
 */
const WORKER_COMMANDS = [
  "RPUSH key 0",
  "LRANGE key 0 0",
  "LTRIM key 0 0",
  "LREM key 0 0",
  "ZADD key 0 0",
  "ZREM key 0",
  "ZSCORE key 0",
  "ZRANGEBYSCORE key 0 0",
];
const GRANT_ADVICE = "grant the Redis user +@read +@write +@scripting on the keys of the queue " +
  "and its dead-letter queue";

export interface DiagnoseSetup {
  readonly connection: BrokerConnection;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  layoutOf(queue: string): QueueLayout;
}

/** Checks the server, or each master of a cluster, and then each queue. */
export async function diagnose(setup: DiagnoseSetup, request: DiagnoseOptions): Promise<Finding[]> {
  const { connection, clock, layoutOf } = setup;
  // The check runs a command on every server, and reports identical faults only once.
  const createPerServerCheck =
    (command: readonly string[], findFaults: (reply: RedisReply, sentAtMs: number) => Fault[]) =>
    async () => {
      const faults = new Map<string, Fault>();
      for (const server of await connection.servers()) {
        const sentAtMs = clock.now();
        for (const fault of findFaults(await server.call(command), sentAtMs)) {
          faults.set(fault.message, fault);
        }
      }
      return [...faults.values()];
    };
  const needs = "grant the Redis user +info";
  const findings = [
    ...await checkServer(async (section) => {
      const servers = await connection.servers();
      return await Promise.all(
        servers.map((server) => server.call(["INFO", section]).then(replyText)),
      );
    }, "queues"),
    ...await runCheck(
      { check: "clock", ok: "the server's clock matches this machine's clock", needs },
      createPerServerCheck(["INFO", "server"], (info, sentAtMs) => {
        const serverTimeMicros = /^server_time_usec:(\d+)/m.exec(replyText(info))?.[1];
        return skewFaults(Number(serverTimeMicros) / 1_000, sentAtMs, clock.now());
      }),
    ),
    ...await runCheck(
      {
        check: "layout",
        ok: "no messages are waiting in another layout or under another prefix",
        needs: "grant the Redis user +scan",
      },
      () => checkLayout(setup, request),
    ),
  ];
  for (const { queue, deadLetterQueue } of request.queues) {
    request.signal?.throwIfAborted();
    const usableMessage = `'${queue}' and '${deadLetterQueue}' can be used`;
    findings.push(
      ...await runCheck(
        {
          check: "expiry",
          queue,
          ok: `no key of '${queue}' or '${deadLetterQueue}' has a time to live`,
          needs: "grant the Redis user +pttl",
        },
        async () => [
          ...await checkExpiry(connection, layoutOf(queue)),
          ...await checkExpiry(connection, layoutOf(deadLetterQueue)),
        ],
      ),
      ...await runCheck(
        { check: "permissions", queue, ok: usableMessage, needs: GRANT_ADVICE, failure: "error" },
        async () => [
          ...await checkAccess(connection, layoutOf(queue)),
          ...await checkAccess(connection, layoutOf(deadLetterQueue)),
          ...await checkVersion(setup, layoutOf(queue)),
          ...crashKeyFaults(connection, layoutOf(queue)),
        ],
      ),
    );
  }
  request.signal?.throwIfAborted();
  return findings;
}

/**
 * Reports keys that have a time to live. The transport sets none on keys that hold messages, but
 * another program may. A `volatile-*` eviction policy can then evict the key as well.
 */
async function checkExpiry(connection: BrokerConnection, layout: QueueLayout): Promise<Fault[]> {
  const faults: Fault[] = [];
  for (const key of layout.keys.filter((key) => key !== layout.crashesKey)) {
    const ttlMs = Number(await connection.call(["PTTL", key], key));
    if (ttlMs < 0) continue;
    faults.push({
      level: "error",
      message: `the key '${key}' expires in ${ttlMs} ms, which will delete all its messages`,
      cure: "run PERSIST on the key, and find the program that sets its time to live",
    });
  }
  return faults;
}

/**
 * Reports a server that is too old for the legacy layout, which needs `LMOVE`. `INFO` may be
 * forbidden, so this sends `LMOVE` itself, without arguments, and reads the error.
 */
async function checkVersion(
  { connection, options }: DiagnoseSetup,
  layout: QueueLayout,
): Promise<Fault[]> {
  if (options.layout !== "legacy") return [];
  const errorText = await connection.call(["LMOVE"], layout.keys[0]).then(() => "", String);
  if (!/unknown command/i.test(errorText)) return [];
  return [{
    level: "error",
    message: "the server does not support LMOVE, which workers need for the legacy layout",
    cure: "upgrade to Redis 6.2 or newer, or switch all services to layout=zset",
  }];
}

/** Reports queue keys of the wrong type, and worker commands that the server's ACL forbids. */
async function checkAccess(connection: BrokerConnection, layout: QueueLayout): Promise<Fault[]> {
  try {
    await countMessages(connection, layout);
  } catch (error) {
    if (!/\bWRONGTYPE\b/.test(String(error))) throw error;
    return [{
      level: "error",
      message: `'${layout.keys[0]}' or another of the queue's keys holds the wrong type of ` +
        "data, such as a Redis Stream",
      cure: "use another name or prefix for the queue",
    }];
  }
  // The script asks the ACL about each command without running it. Before Redis 7 it returns null.
  const call = {
    script: FORBIDDEN,
    keys: layout.keys,
    lastKeyIsOptional: true,
    args: WORKER_COMMANDS,
  };
  const reply = await connection.run(call);
  const forbiddenCommands = (reply as readonly RedisReply[] | null ?? []).map(replyText);
  if (forbiddenCommands.length === 0) return [];
  return [{
    level: "error",
    message: `the Redis user is not allowed to run ${forbiddenCommands.join(", ")}`,
    cure: GRANT_ADVICE,
  }];
}

/**
 * Reports messages that workers never see, because they are stored in another layout or under
 * another prefix. Only the requested queues are reported, unless the configured layout and prefix
 * have no messages at all. Then every queue is reported.
 */
async function checkLayout(
  { connection, options }: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Fault[]> {
  const allQueues = await Array.fromAsync(storedQueues(connection, options, "all", signal));
  const requestedQueues = new Set(queues.map(({ queue }) => queue));
  const hasOwnQueue = allQueues.some(({ own: isOwn }) => isOwn);
  return allQueues.flatMap(({ queue: name, prefix: knownPrefix, own: isOwn }): Fault[] => {
    // An empty prefix means the listing could not tell where the prefix ends. If the name ends
    // in a requested queue's name, take the part before that as the prefix.
    const queue = knownPrefix === ""
      ? [...requestedQueues].find((candidate) => name.endsWith(candidate)) ?? name
      : name;
    const prefix = knownPrefix === "" ? name.slice(0, -queue.length) : knownPrefix;
    if (isOwn || (hasOwnQueue && !requestedQueues.has(queue))) return [];
    const location = prefix === undefined
      ? "the legacy layout"
      : `the zset layout with the prefix '${prefix}'`;
    const query = prefix === undefined ? "layout=legacy" : `layout=zset&prefix=${prefix}`;
    return [{
      level: requestedQueues.has(queue) ? "error" : "warning",
      message:
        `'${queue}' has messages in ${location}, which workers with these settings do not read`,
      cure: `use the same layout and prefix in all services; to read these messages, use ${query}`,
    }];
  });
}
