/**
 * Makes a companion of a store.
 *
 * @module
 */

import { checkOptions, refuseOption, text } from "../../internal/util/option_checks.ts";
import type { Companion } from "../../runtime/api/options.ts";
import type { CompanionHost } from "../../runtime/delivery/companion_link.ts";
import { Link } from "./link.ts";
import { MemoryCompanionStore } from "./store/memory_store.ts";
import type { CompanionStore } from "./store/store.ts";

/** Options of every companion. */
export interface CompanionOptions {
  /**
   * The name under which `bq workers` lists this process.
   *
   * @default {host and process id, if the platform provides them}
   */
  readonly name?: string;
}

/**
 * Creates a companion from a store. Several clients may share it; the last one that closes also
 * closes the store.
 *
 * @param store Keeps timers, rows and pauses.
 * @param options The name of this process.
 * @returns The value for the option `companion`.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function defineCompanion(store: CompanionStore, options: CompanionOptions = {}): Companion {
  if (typeof store?.claim !== "function") refuseOption("store", store, "a CompanionStore");
  const { name = store.processName } = checkOptions(options, { name: text });
  let clients = 0;
  const jobListeners: Link["jobListeners"] = new Map();
  return {
    attach(client: object): object {
      clients++;
      const host = client as CompanionHost;
      const stopListening = store.onWarning?.((warning) =>
        host.emit({ level: "warn", type: "warning", ...warning })
      );
      return new Link(host, store, name, async () => {
        stopListening?.();
        if (--clients === 0) await store.close?.();
      }, jobListeners);
    },
  };
}

/**
 * Creates a companion in the memory of this process, for tests. Its timers end with the process.
 *
 * @param options The name of this process.
 * @returns The value for the option `companion`. Give the same one to all clients of a test.
 */
export function memoryCompanion(options: CompanionOptions = {}): Companion {
  return defineCompanion(new MemoryCompanionStore(), options);
}
