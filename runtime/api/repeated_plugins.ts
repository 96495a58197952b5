/**
 * Warns when a built-in plugin does harm because it was added to a client twice, as when two `gdpr`
 * plugins encrypt the same field with the same key.
 *
 * Adding it twice may be deliberate, so the second `use` does not warn. It adds a _watcher_, an
 * extra plugin that warns once if it sees the harm happen, or refuses a publish that would do it.
 *
 * @module
 */

import type { BabelQueueEvent } from "./events.ts";
import type { Plugin } from "./plugin.ts";

/** A global symbol, because in Next.js the second plugin comes from another copy of the library. */
const REPEAT_CHECK: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/repeat");

/** The hooks of a watcher. They wrap those of the repeated plugin, and change no message. */
export type Watcher = Pick<Plugin, "publish" | "handle">;

/** Emits the warning. `harm` completes the sentence "… was added to this client twice, so …". */
export type ReportHarm = (harm: string) => void;

/** How a plugin detects that it repeats another plugin's work. */
export interface RepeatCheck<Setup = unknown> {
  /** The name of the function that creates the plugin, such as `gdpr`. */
  readonly factory: string;
  /** The plugin's configuration, which later plugins from that factory compare with their own. */
  readonly setup: Setup;
  /** True if the watcher refuses harmful publishes, and so must stay active after its warning. */
  readonly refuses?: boolean;
  /** Creates the watcher, given the setups of this plugin and of those that were added earlier. */
  watch(newSetup: Setup, earlierSetups: readonly Setup[], report: ReportHarm): Watcher;
}

/** The plugins with a repeat check that one client has added, by factory name. */
export type AddedPlugins = Map<
  string,
  { readonly plugins: Plugin[]; readonly setups: unknown[]; hasWarned: boolean }
>;

/**
 * Records a plugin in `addedPlugins`, if it has a repeat check. If the client already has a plugin
 * from the same factory, returns the watcher to add in front of the new one.
 */
export function registerPlugin(
  plugin: Plugin,
  addedPlugins: AddedPlugins,
  emit: (event: BabelQueueEvent) => void,
): Plugin | undefined {
  return (plugin as { [REPEAT_CHECK]?: typeof registerPlugin })[REPEAT_CHECK]?.(
    plugin,
    addedPlugins,
    emit,
  );
}

/**
 * Returns a property to spread into a plugin, which gives it a repeat check. The property holds the
 * logic of `registerPlugin`, so that a bundle without such a plugin does not include that code.
 */
export function repeatCheck<Setup>(
  { factory, setup, refuses = false, watch }: RepeatCheck<Setup>,
): object {
  const register: typeof registerPlugin = (plugin, addedPlugins, emit) => {
    const factoryEntry = addedPlugins.get(factory);
    if (factoryEntry === undefined) {
      addedPlugins.set(factory, { plugins: [plugin], setups: [setup], hasWarned: false });
      return undefined;
    }
    const earlierSetups = [...factoryEntry.setups] as Setup[];
    const earlierPlugins = [...factoryEntry.plugins];
    factoryEntry.setups.push(setup);
    factoryEntry.plugins.push(plugin);
    const warnOnce: ReportHarm = (harm) => {
      if (factoryEntry.hasWarned) return;
      factoryEntry.hasWarned = true;
      const message = `${factory}() was added to this client twice, so ${harm}. This can ` +
        "happen when Next.js or hot reloading runs a module more than once. Add the plugin " +
        "only once, in the function that creates the client";
      emit({ level: "warn", type: "warning", code: "pluginRepeated", message });
    };
    return {
      name: plugin.name,
      // The harm needs both this plugin and an earlier one to run.
      active: () =>
        (refuses || !factoryEntry.hasWarned) && isActive(plugin) && earlierPlugins.some(isActive),
      ...watch(setup, earlierSetups, warnOnce),
    };
  };
  return { [REPEAT_CHECK]: register };
}

function isActive(plugin: Plugin): boolean {
  return plugin.active?.() !== false;
}
