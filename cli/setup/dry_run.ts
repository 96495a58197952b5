/**
 * Lets `bq publish --dry-run` refuse what a real publish would refuse because of an encryption mark.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, type JsonObject, memory } from "@bq/core";
import type { Application } from "./application.ts";

/** The plugins that decide about marks. The user's other plugins may have side effects. */
const MARK_PLUGINS: readonly string[] = ["schema", "gdpr", "allowUnencrypted"];

/** Throws if a client with the application's plugins would refuse to publish the data. */
export async function rehearsePublish(
  application: Application,
  urn: string,
  data: JsonObject,
  limits: BabelQueueOptions["limits"] = {},
): Promise<void> {
  // Under its own name, `memory()` would be allowed to carry marked fields without a key.
  const transport = Object.create(memory(), { name: { value: "dry run" } });
  const publisher = new BabelQueue(transport, { limits, onEvent: () => {} });
  for (const plugin of application.plugins) {
    if (typeof plugin !== "function" && MARK_PLUGINS.includes(plugin.name)) publisher.use(plugin);
  }
  try {
    await publisher.publish(application.definitionOf(urn) ?? urn, data);
  } finally {
    await publisher.close();
  }
}
