/**
 * Checks a Redis server for what loses or stalls messages. It only reads.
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
import { sizeOf, unmarkedFaults } from "./admin.ts";
import { type RedisReply, replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import type { QueueLayout } from "../layouts/layout.ts";
import { storedQueues } from "./listing.ts";
import { FORBIDDEN } from "../lua/scripts.ts";
import type { ResolvedOptions } from "../options.ts";
import { checkServer } from "../connecting/server_checks.ts";

/** The commands with which workers move messages. The server checks their number of arguments too. */
const COMMANDS = [
  "RPUSH key 0",
  "LRANGE key 0 0",
  "LTRIM key 0 0",
  "LREM key 0 0",
  "ZADD key 0 0",
  "ZREM key 0",
  "ZSCORE key 0",
  "ZRANGEBYSCORE key 0 0",
];
const GRANT =
  "give the user +@read +@write +@scripting on the keys of the queue and of its dead-letter queue";

/** The parts that the checks work with. */
export interface DiagnoseSetup {
  readonly connection: BrokerConnection;
  readonly options: ResolvedOptions;
  readonly clock: Clock;
  layoutOf(queue: string): QueueLayout;
}

/** Checks the server, or each master of a cluster, and then each queue. */
export async function diagnose(setup: DiagnoseSetup, given: DiagnoseOptions): Promise<Finding[]> {
  const { connection, clock, layoutOf } = setup;
  const onEach =
    (command: readonly string[], find: (reply: RedisReply, askedMs: number) => Fault[]) =>
    async () => {
      const faults = new Map<string, Fault>();
      for (const server of await connection.servers()) {
        const askedMs = clock.now();
        for (const fault of find(await server.call(command), askedMs)) {
          faults.set(fault.message, fault);
        }
      }
      return [...faults.values()];
    };
  const needs = "give the user +info";
  const findings = [
    ...await checkServer(async (section) => {
      const servers = await connection.servers();
      return await Promise.all(servers.map((one) => one.call(["INFO", section]).then(replyText)));
    }, "queues"),
    ...await runCheck(
      { check: "clock", ok: "the clocks of the server and of this machine agree", needs },
      onEach(["INFO", "server"], (info, askedMs) => {
        const micros = /^server_time_usec:(\d+)/m.exec(replyText(info))?.[1];
        return skewFaults(Number(micros) / 1_000, askedMs, clock.now());
      }),
    ),
    ...await runCheck(
      {
        check: "layout",
        ok: "no messages wait in another layout or under another prefix",
        needs: "give the user +scan",
      },
      () => layoutFaults(setup, given),
    ),
  ];
  for (const { queue, deadLetterQueue } of given.queues) {
    given.signal?.throwIfAborted();
    const ok = `'${queue}' and '${deadLetterQueue}' can be used`;
    findings.push(
      ...await runCheck(
        {
          check: "expiry",
          queue,
          ok: `no key of '${queue}' or '${deadLetterQueue}' has a time to live`,
          needs: "give the user +pttl",
        },
        async () => [
          ...await expiryFaults(connection, layoutOf(queue)),
          ...await expiryFaults(connection, layoutOf(deadLetterQueue)),
        ],
      ),
      ...await runCheck(
        { check: "permissions", queue, ok, needs: GRANT, failure: "error" },
        async () => [
          ...await accessFaults(connection, layoutOf(queue)),
          ...await accessFaults(connection, layoutOf(deadLetterQueue)),
          ...await versionFaults(setup, layoutOf(queue)),
          ...unmarkedFaults(connection, layoutOf(queue)),
        ],
      ),
    );
  }
  given.signal?.throwIfAborted();
  return findings;
}

/** The transport gives no key a time to live. Another program may, and a `volatile-` policy then evicts it too. */
async function expiryFaults(connection: BrokerConnection, layout: QueueLayout): Promise<Fault[]> {
  const faults: Fault[] = [];
  for (const key of layout.keys.filter((key) => key !== layout.crashesKey)) {
    const leftMs = Number(await connection.call(["PTTL", key], key));
    if (leftMs < 0) continue;
    faults.push({
      level: "error",
      message: `the key '${key}' expires in ${leftMs} ms, with all its messages`,
      cure: "run PERSIST on it, and find the program that sets its time to live",
    });
  }
  return faults;
}

/** Asks for the command itself, because `INFO` may be forbidden. Without arguments, it moves nothing. */
async function versionFaults(
  { connection, options }: DiagnoseSetup,
  layout: QueueLayout,
): Promise<Fault[]> {
  if (options.layout !== "legacy") return [];
  const refusal = await connection.call(["LMOVE"], layout.keys[0]).then(() => "", String);
  if (!/unknown command/i.test(refusal)) return [];
  return [{
    level: "error",
    message: "the server lacks the command LMOVE, which a worker on the legacy layout needs",
    cure: "use Redis 6.2 or newer, or layout=zset in all services",
  }];
}

async function accessFaults(connection: BrokerConnection, layout: QueueLayout): Promise<Fault[]> {
  try {
    await sizeOf(connection, layout);
  } catch (error) {
    if (!/\bWRONGTYPE\b/.test(String(error))) throw error;
    return [{
      level: "error",
      message: `'${layout.keys[0]}' or a key beside it holds other data, such as a Redis Stream`,
      cure: "use another name or prefix for the queue",
    }];
  }
  const call = { script: FORBIDDEN, keys: layout.keys, lastKeyIsOptional: true, args: COMMANDS };
  const reply = await connection.run(call);
  const refused = (reply as readonly RedisReply[] | null ?? []).map(replyText);
  if (refused.length === 0) return [];
  return [{ level: "error", message: `the user may not run ${refused.join(", ")}`, cure: GRANT }];
}

/** Finds messages that workers with these options never see: of the given queues, or of any if none is in this layout. */
async function layoutFaults(
  { connection, options }: DiagnoseSetup,
  { queues, signal }: DiagnoseOptions,
): Promise<Fault[]> {
  const stored = await Array.fromAsync(storedQueues(connection, options, "all", signal));
  const names = new Set(queues.map(({ queue }) => queue));
  const anyOwn = stored.some(({ own }) => own);
  return stored.flatMap(({ queue: name, prefix: known, own }): Fault[] => {
    const queue = known === "" ? [...names].find((given) => name.endsWith(given)) ?? name : name;
    const prefix = known === "" ? name.slice(0, -queue.length) : known;
    if (own || (anyOwn && !names.has(queue))) return [];
    const where = prefix === undefined
      ? "the legacy layout"
      : `the zset layout with the prefix '${prefix}'`;
    const query = prefix === undefined ? "layout=legacy" : `layout=zset&prefix=${prefix}`;
    return [{
      level: names.has(queue) ? "error" : "warning",
      message: `'${queue}' has messages in ${where}, which workers with these settings never see`,
      cure: `use the same layout and prefix in all services; these messages need ${query}`,
    }];
  });
}
