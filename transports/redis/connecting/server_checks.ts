/**
 * The checks of a Redis server that hold for queues and for a companion: eviction, memory and persistence.
 *
 * @module
 */

import { type Fault, type Finding, notChecked, runCheck } from "@bq/core/transport";

/** Reads a section of `INFO` on each server that holds data. */
export type ReadInfo = (section: string) => Promise<readonly string[]>;

/** The share of `maxmemory` from which a server is nearly full, in percent. */
const NEARLY_FULL = 90;

const BY_HAND = "check the documentation or the console of the service";

/**
 * Checks that a server keeps what it has confirmed.
 *
 * @param holds What it keeps. The checks of a companion have names of their own.
 */
export async function checkServer(
  read: ReadInfo,
  holds: "queues" | "timers",
): Promise<Finding[]> {
  const [eviction, memory, persistence] = holds === "queues"
    ? ["eviction", "memory", "persistence"] as const
    : ["companionEviction", "companionMemory", "companionPersistence"] as const;
  const onEach =
    (infos: Promise<readonly string[]>, find: (info: string) => Fault[]) => async () => {
      const faults = (await infos).flatMap(find);
      return [...new Map(faults.map((fault) => [fault.message, fault])).values()];
    };
  const needs = "give the user +info";
  const ofMemory = read("memory");
  const isLimited = (await ofMemory.catch(() => [])).some((info) =>
    numberIn(info, "maxmemory") > 0
  );
  return [
    ...await runCheck(
      { check: eviction, ok: `the server evicts no ${holds}`, needs },
      onEach(
        ofMemory,
        (info) => policyFaults(info, holds === "queues" ? "whole queues" : "all timers"),
      ),
    ),
    ...isLimited
      ? await runCheck(
        { check: memory, ok: `the server uses less than ${NEARLY_FULL} % of its maxmemory`, needs },
        onEach(ofMemory, memoryFaults),
      )
      : [],
    ...await runCheck(
      { check: persistence, ok: "the server writes an append-only file", needs },
      onEach(
        read("persistence"),
        (info) => persistenceFaults(info, holds === "queues" ? "messages" : holds),
      ),
    ),
  ];
}

function policyFaults(info: string, what: string): Fault[] {
  const policy = /^maxmemory_policy:(\S+)/m.exec(info)?.[1];
  if (/^(noeviction$|volatile-|allkeys-)/.test(policy ?? "")) return evictionFaults(info, what);
  const why = policy === undefined
    ? "INFO has no maxmemory_policy"
    : `its maxmemory_policy '${policy}' is not known`;
  return [
    notChecked(`whether the server evicts ${what}; ${why}`, `${BY_HAND}; it must evict nothing`),
  ];
}

function memoryFaults(info: string): Fault[] {
  const limit = numberIn(info, "maxmemory");
  if (limit === 0) return [];
  // The buffers of replicas and of the append-only file do not count towards the limit.
  const used = numberIn(info, "used_memory") - numberIn(info, "mem_not_counted_for_evict");
  const percent = Math.floor(100 * used / limit);
  if (percent < NEARLY_FULL) return [];
  const refuses = /^maxmemory_policy:noeviction/m.test(info);
  const isFull = refuses && used >= limit;
  const effect = isFull
    ? "so it refuses publishes"
    : `and at the limit it ${refuses ? "refuses publishes" : "evicts keys or refuses publishes"}`;
  return [{
    level: isFull ? "error" : "warning",
    message: `the server is ${isFull ? "full" : "nearly full"}: it uses ${percent} % of its ` +
      `maxmemory of ${limit} bytes, ${effect}`,
    cure: "raise 'maxmemory', run more workers, drop dead letters, " +
      "or keep the results of jobs ('keepMs') and idempotency marks ('ttlMs') for less time",
  }];
}

/** Returns 0 for a field that `INFO` lacks. */
function numberIn(info: string, field: string): number {
  return Number(new RegExp(`^${field}:(\\d+)`, "m").exec(info)?.[1] ?? 0);
}

function persistenceFaults(info: string, what: string): Fault[] {
  if (/^(aof_last_write|rdb_last_bgsave)_status:err/m.test(info)) {
    const message = "the server's last write to its disk has failed, so it may refuse all writes";
    return [{
      level: "error",
      message,
      cure: "free up or repair the disk; the server's log has the cause",
    }];
  }
  if (/^aof_enabled:1/m.test(info)) return [];
  if (!/^aof_enabled:0/m.test(info)) {
    return [notChecked(`whether ${what} survive a crash; INFO has no aof_enabled`, BY_HAND)];
  }
  const message =
    `the server has no append-only file, so a crash loses all ${what} since its last snapshot`;
  return [{ level: "warning", message, cure: "set 'appendonly yes'" }];
}

/** Finds a policy that evicts queues, in the text of `INFO memory`. */
export function evictionFaults(info: string, what = "whole queues"): Fault[] {
  const policy = /^maxmemory_policy:(\S+)/m.exec(info)?.[1];
  // The volatile policies evict only keys that expire, and queues do not.
  if (policy === undefined || !policy.startsWith("allkeys-")) return [];
  return [{
    level: "error",
    message:
      `the server's maxmemory-policy is '${policy}', so it may evict ${what} when its memory is full`,
    cure: "set it to 'noeviction'",
  }];
}
