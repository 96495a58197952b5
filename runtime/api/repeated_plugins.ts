/**
 * Warns when a plugin of this library does harm because a client has it twice. A pair may be
 * deliberate, so the second `use` only adds a watcher, which waits for the harm itself.
 *
 * @module
 */

import type { BabelQueueEvent } from "./events.ts";
import type { Plugin } from "./plugin.ts";

/** Registered, because in Next.js the second plugin comes from another copy of this library. */
const REPEAT: unique symbol = /* @__PURE__ */ Symbol.for("@bq/core/repeat");

/** The hooks that run just outside a repeated plugin. They change nothing. */
export type Watcher = Pick<Plugin, "publish" | "handle">;

/** Reports the harm, in words that follow "so". */
export type ReportHarm = (harm: string) => void;

/** How a plugin finds out that it repeats the work of another one. */
export interface RepeatCheck<Setup = unknown> {
  /** The function that makes the plugin. */
  readonly factory: string;
  /** What later plugins of that function compare themselves with. */
  readonly setup: Setup;
  /** Makes the watcher, from its own setup and those that the client has already. */
  watch(own: Setup, earlier: readonly Setup[], report: ReportHarm): Watcher;
}

/** What one client knows of its plugins, by their factory. */
export type AddedPlugins = Map<
  string,
  { readonly plugins: Plugin[]; readonly setups: unknown[]; hasWarned: boolean }
>;

/** Notes a plugin. Unless it is the first of its kind, returns the watcher to add before it. */
export function watcherFor(
  plugin: Plugin,
  added: AddedPlugins,
  emit: (event: BabelQueueEvent) => void,
): Plugin | undefined {
  return (plugin as { [REPEAT]?: typeof watcherFor })[REPEAT]?.(plugin, added, emit);
}

/** Returns the member to spread into a plugin. It carries the code, which other bundles then lack. */
export function repeatCheck<Setup>({ factory, setup, watch }: RepeatCheck<Setup>): object {
  const note: typeof watcherFor = (plugin, added, emit) => {
    const known = added.get(factory);
    if (known === undefined) {
      added.set(factory, { plugins: [plugin], setups: [setup], hasWarned: false });
      return undefined;
    }
    const earlier = [...known.setups] as Setup[];
    const others = [...known.plugins];
    known.setups.push(setup);
    known.plugins.push(plugin);
    const report: ReportHarm = (harm) => {
      if (known.hasWarned) return;
      known.hasWarned = true;
      const message = `${factory}() was added to this client twice, so ${harm}. ` +
        "Add it once, in the function that creates the client: " +
        "Next.js and hot reloading run a module more than once";
      emit({ level: "warn", type: "warning", code: "pluginRepeated", message });
    };
    return {
      name: plugin.name,
      active: () => !known.hasWarned && isActive(plugin) && others.some(isActive),
      ...watch(setup, earlier, report),
    };
  };
  return { [REPEAT]: note };
}

function isActive(plugin: Plugin): boolean {
  return plugin.active?.() !== false;
}
