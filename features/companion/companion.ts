/**
 * Wraps a `CompanionStore` in the value that a client takes as its option `companion`. Each client
 * that attaches gets its own `Link` to the shared store.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { checkOptions, refuseOption, text } from "../../internal/util/option_checks.ts";
import type { Companion } from "../../runtime/api/options.ts";
import {
  assertLinkVersion,
  type CompanionHost,
  LINK_VERSION,
} from "../../runtime/delivery/companion_link.ts";
import { Link } from "./link.ts";
import { MemoryCompanionStore } from "./store/memory_store.ts";
import type { CompanionStore } from "./store/store.ts";

/** Options that every companion accepts. */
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
 * @param store Keeps the timers, the workers' status rows and the pauses.
 * @param options The name of this process.
 * @returns The value for the option `companion`.
 * @throws {BabelQueueError} `invalid_option` for an invalid option, or a store without `swap`,
 *   `replace` or `find`.
 */
export function defineCompanion(store: CompanionStore, options: CompanionOptions = {}): Companion {
  if (typeof store?.claim !== "function") refuseOption("store", store, "a CompanionStore");
  for (const method of ["swap", "replace", "find"] as const) {
    if (typeof store[method] === "function") continue;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot define the companion: its store has no ${method}() method. Implement it as ` +
        "MemoryCompanionStore does",
    );
  }
  const { name = store.processName } = checkOptions(options, { name: text });
  let attachedClients = 0;
  const jobs: Link["jobs"] = { listeners: new Map(), cancelCount: 0 };
  return {
    linkVersion: LINK_VERSION,
    attach(client: object): object {
      const host = client as CompanionHost;
      assertLinkVersion(host);
      attachedClients++;
      const stopListening = store.onWarning?.((warning) =>
        host.emit({ level: "warn", type: "warning", ...warning })
      );
      return new Link(host, store, name, async () => {
        stopListening?.();
        attachedClients--;
        if (attachedClients === 0) await store.close?.();
      }, jobs);
    },
  };
}

/**
 * Creates an in-memory companion, for tests. Its timers are lost when the process exits.
 *
 * @param options The name of this process.
 * @returns The value for the option `companion`. Pass the same value to all clients of a test.
 */
export function memoryCompanion(options: CompanionOptions = {}): Companion {
  return defineCompanion(new MemoryCompanionStore(), options);
}
