/**
 * The checks of a Redis server that hold for queues and for a companion: eviction and persistence.
 *
 * @module
 */

import { type Fault, type Finding, notChecked, runCheck } from "@bq/core/transport";
import { evictionFaults } from "./admin.ts";

/** Reads a section of `INFO` on each server that holds data. */
export type ReadInfo = (section: string) => Promise<readonly string[]>;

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
  const [eviction, persistence] = holds === "queues"
    ? ["eviction", "persistence"] as const
    : ["companionEviction", "companionPersistence"] as const;
  const onEach = (section: string, find: (info: string) => Fault[]) => async () => {
    const faults = (await read(section)).flatMap(find);
    return [...new Map(faults.map((fault) => [fault.message, fault])).values()];
  };
  const needs = "give the user +info";
  return [
    ...await runCheck(
      { check: eviction, ok: `the server evicts no ${holds}`, needs },
      onEach(
        "memory",
        (info) => policyFaults(info, holds === "queues" ? "whole queues" : "all timers"),
      ),
    ),
    ...await runCheck(
      { check: persistence, ok: "the server writes an append-only file", needs },
      onEach(
        "persistence",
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
