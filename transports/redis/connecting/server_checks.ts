/**
 * Checks whether a Redis server could lose or refuse data, by reading its eviction policy, memory
 * use and persistence from `INFO`. The diagnostics of both the transport and the companion (the
 * store for timers and jobs) use these checks.
 *
 * @module
 */

import { type Fault, type Finding, notChecked, runCheck } from "@bq/core/transport";

/** Returns the text of one `INFO` section from each server that holds data. */
export type ReadInfo = (section: string) => Promise<readonly string[]>;

/** A server counts as nearly full from this share of its `maxmemory`. */
const NEARLY_FULL_PERCENT = 90;

/** The cure for each policy that may evict any key, and that Redis itself does not have. */
const OTHER_POLICY_CURES: ReadonlyMap<string, string> = new Map([
  ["optimistic-volatile", "turn off eviction in the database's settings"], // Upstash
  ["eviction", "turn off the server's cache_mode"], // Dragonfly
]);

const MANUAL_CHECK_ADVICE = "check your Redis provider's documentation or console";

/**
 * Runs the eviction, memory and persistence checks. The memory check is omitted unless a server
 * reports a `maxmemory`.
 *
 * @param storedData `queues` for the transport's server, or `timers` for the companion's server.
 */
export async function checkServer(
  readInfo: ReadInfo,
  storedData: "queues" | "timers",
): Promise<Finding[]> {
  const [evictionCheck, memoryCheck, persistenceCheck] = storedData === "queues"
    ? ["eviction", "memory", "persistence"] as const
    : ["companionEviction", "companionMemory", "companionPersistence"] as const;
  // Builds the function that `runCheck` calls. A fault that several servers share is reported once.
  const checkAllServers =
    (infos: Promise<readonly string[]>, findFaults: (info: string) => Fault[]) => async () => {
      const faults = (await infos).flatMap(findFaults);
      return [...new Map(faults.map((fault) => [fault.message, fault])).values()];
    };
  const aclAdvice = "grant the Redis user +info";
  const memoryInfos = readInfo("memory");
  // A failed `INFO` is ignored here, because the eviction check awaits it again and reports it.
  const hasMemoryLimit = (await memoryInfos.catch(() => [])).some((info) =>
    infoNumber(info, "maxmemory") > 0
  );
  return [
    ...await runCheck(
      { check: evictionCheck, ok: `the server does not evict ${storedData}`, needs: aclAdvice },
      checkAllServers(
        memoryInfos,
        (info) => findPolicyFaults(info, storedData === "queues" ? "whole queues" : "all timers"),
      ),
    ),
    ...hasMemoryLimit
      ? await runCheck(
        {
          check: memoryCheck,
          ok: `the server uses less than ${NEARLY_FULL_PERCENT} % of its maxmemory`,
          needs: aclAdvice,
        },
        checkAllServers(memoryInfos, findMemoryFaults),
      )
      : [],
    ...await runCheck(
      { check: persistenceCheck, ok: "the server writes an append-only file", needs: aclAdvice },
      checkAllServers(
        readInfo("persistence"),
        (info) => findPersistenceFaults(info, storedData === "queues" ? "messages" : storedData),
      ),
    ),
  ];
}

/**
 * Like `evictionFaults`, but also warns if the policy is missing or unknown, or evicts keys that
 * expire. Clients accept those policies, because their queues are safe.
 */
function findPolicyFaults(info: string, dataAtRisk: string): Fault[] {
  const policy = /^maxmemory_policy:(\S+)/m.exec(info)?.[1];
  if (policy?.startsWith("volatile-") && mayHaveMemoryLimit(info)) {
    return [{
      level: "warning",
      message: `the server's maxmemory-policy is '${policy}', so when its memory is full it ` +
        "evicts keys that expire, such as rate limits and the ids of handled messages",
      cure: "set maxmemory-policy to 'noeviction'",
    }];
  }
  const faults = evictionFaults(info, dataAtRisk);
  if (faults.length > 0 || /^(noeviction$|volatile-)/.test(policy ?? "")) return faults;
  const reason = policy === undefined
    ? "INFO does not report maxmemory_policy"
    : `its maxmemory_policy '${policy}' is not recognized`;
  return [
    notChecked(
      `whether the server evicts ${dataAtRisk}; ${reason}`,
      `${MANUAL_CHECK_ADVICE}; the server must not evict keys`,
    ),
  ];
}

function findMemoryFaults(info: string): Fault[] {
  const limitBytes = infoNumber(info, "maxmemory");
  if (limitBytes === 0) return [];
  // Replication and append-only file buffers do not count towards the limit.
  const usedBytes = infoNumber(info, "used_memory") - infoNumber(info, "mem_not_counted_for_evict");
  const usedPercent = Math.floor(100 * usedBytes / limitBytes);
  if (usedPercent < NEARLY_FULL_PERCENT) return [];
  const neverEvicts = /^maxmemory_policy:noeviction/m.test(info);
  const isFull = neverEvicts && usedBytes >= limitBytes;
  const effect = isFull
    ? "so it is rejecting publishes"
    : `and at the limit it will ${neverEvicts ? "" : "evict keys or "}reject publishes`;
  return [{
    level: isFull ? "error" : "warning",
    message: `the server is ${isFull ? "full" : "nearly full"}: it uses ${usedPercent} % of its ` +
      `maxmemory of ${limitBytes} bytes, ${effect}`,
    cure: "raise 'maxmemory', run more workers, drop dead letters, " +
      "or shorten the retention of job results ('keepMs') and idempotency records ('ttlMs')",
  }];
}

/** Returns false only if `INFO memory` says that there is no limit. Some services hide theirs. */
export function mayHaveMemoryLimit(info: string): boolean {
  return !/^maxmemory:0\s*$/m.test(info);
}

/** Reads a numeric field of `INFO`, or returns 0 if the field is missing. */
function infoNumber(info: string, field: string): number {
  return Number(new RegExp(`^${field}:(\\d+)`, "m").exec(info)?.[1] ?? 0);
}

function findPersistenceFaults(info: string, dataAtRisk: string): Fault[] {
  if (/^(aof_last_write|rdb_last_bgsave)_status:err/m.test(info)) {
    const message = "the server's last write to disk failed, so it may reject all writes";
    return [{
      level: "error",
      message,
      cure: "free up disk space or repair the disk; see the server's log for the cause",
    }];
  }
  if (/^aof_enabled:1/m.test(info)) return [];
  if (!/^aof_enabled:0/m.test(info)) {
    return [
      notChecked(
        `whether ${dataAtRisk} survive a crash; INFO does not report aof_enabled`,
        MANUAL_CHECK_ADVICE,
      ),
    ];
  }
  const message = `the server has no append-only file, so a crash loses all ${dataAtRisk} ` +
    "written since the last snapshot";
  return [{ level: "warning", message, cure: "set 'appendonly yes'" }];
}

/** Returns a fault if the text of `INFO memory` shows a policy that may evict any key. */
export function evictionFaults(info: string, dataAtRisk = "whole queues"): Fault[] {
  const policy = /^maxmemory_policy:(\S+)/m.exec(info)?.[1];
  // The volatile policies evict only keys that expire, and queues do not.
  const cure = policy?.startsWith("allkeys-")
    ? "set maxmemory-policy to 'noeviction'"
    : OTHER_POLICY_CURES.get(policy ?? "");
  if (cure === undefined) return [];
  return [{
    level: "error",
    message:
      `the server's maxmemory-policy is '${policy}', so it may evict ${dataAtRisk} when its memory is full`,
    cure,
  }];
}
