/**
 * The context API of OpenTelemetry, by shape: the core has no dependency. The user loads the API and
 * registers a context manager and propagators; this file finds them where the API keeps them.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** Immutable values that travel with a call. */
export interface Context {
  /** Reads one. */
  getValue(key: symbol): unknown;
  /** The same values and another one. */
  setValue(key: symbol, value: unknown): Context;
  /** The same values without one. */
  deleteValue(key: symbol): Context;
}

type Carrier = Readonly<Record<string, unknown>>;

interface Setter {
  set(carrier: Record<string, string>, name: string, value: string): void;
}

interface Getter {
  get(carrier: Carrier, name: string): string | undefined;
  keys(carrier: Carrier): string[];
}

/** The context manager and the propagators that are registered. */
export interface ContextRegistry {
  readonly context?: {
    active(): Context;
    with<T>(context: Context, run: () => T): T;
  };
  readonly propagation?: {
    inject(context: Context, carrier: Record<string, string>, setter: Setter): void;
    extract(context: Context, carrier: Carrier, getter: Getter): Context;
  };
}

const REGISTRY = /* @__PURE__ */ Symbol.for("opentelemetry.js.api.1");

const setter: Setter = {
  set: (carrier, name, value) => void (carrier[name] = value),
};
const getter: Getter = {
  get(carrier, name) {
    const value = Object.hasOwn(carrier, name) ? carrier[name] : undefined;
    // A propagator may copy the text into an HTTP request, where any other character throws.
    return typeof value === "string" && !/[^\t -~]/.test(value) ? value : undefined;
  },
  keys: (carrier) => Object.keys(carrier),
};

/** Returns everything that is registered with the API. */
export function registry(): ContextRegistry {
  return (globalThis as { [REGISTRY]?: ContextRegistry })[REGISTRY] ?? {};
}

/** A context of our own, since the API's empty one cannot be reached. */
class Values implements Context {
  readonly #values: ReadonlyMap<symbol, unknown>;

  constructor(values: ReadonlyMap<symbol, unknown>) {
    this.#values = values;
  }

  getValue(key: symbol): unknown {
    return this.#values.get(key);
  }

  setValue(key: symbol, value: unknown): Context {
    return new Values(new Map(this.#values).set(key, value));
  }

  deleteValue(key: symbol): Context {
    const values = new Map(this.#values);
    values.delete(key);
    return new Values(values);
  }
}

/** The context without values. */
export const ROOT: Context = /* @__PURE__ */ new Values(/* @__PURE__ */ new Map());

/** The context of the call under way. */
export function activeContext(): Context {
  return registry().context?.active() ?? ROOT;
}

/** Runs a call in a context; without a registered context manager it just runs. */
export function within<T>(context: Context, run: () => T): T {
  const manager = registry().context;
  return manager === undefined ? run() : manager.with(context, run);
}

/**
 * Starts work that outlives the call under way, without the span and baggage of that call. Other values stay, such as
 * the one that suppresses tracing.
 */
export function outsideTrace<T>(run: () => T): T {
  const context = activeContext()
    .deleteValue(Symbol.for("OpenTelemetry Context Key SPAN"))
    .deleteValue(Symbol.for("OpenTelemetry Baggage Key"));
  return within(context, run);
}

/** Adds the headers that the registered propagators write, such as `baggage`. */
export function inject(context: Context, carrier: Record<string, string>): void {
  const { context: manager, propagation } = registry();
  if (propagation === undefined) return;
  // Sentry's propagator serves only the active context, and its manager activates a copy of ours.
  within(context, () => propagation.inject(manager?.active() ?? context, carrier, setter));
}

/** The context that the registered propagators read. A header that makes one throw counts as absent. */
export function extract(context: Context, carrier: Carrier): Context {
  return orUndefined(() => registry().propagation?.extract(context, carrier, getter)) ?? context;
}

/**
 * Runs the send of one message in the trace of that message.
 *
 * @param headers The message's headers.
 * @param isCopy True for a retry or a dead letter: without a `traceparent` it has no trace.
 * @param send Calls the broker's client.
 */
export type TraceScope = (
  headers: Readonly<Record<string, unknown>>,
  isCopy: boolean,
  send: () => void,
) => void;

/**
 * Keeps the trace of a publish for a transport that sends later, in the call of another message. An
 * instrumented client overwrites `traceparent` with the trace that is active when it is called.
 *
 * @returns The scope; undefined when OpenTelemetry has no context manager.
 * @internal Exported for the packages of this library.
 */
export function traceScope(): TraceScope | undefined {
  const caller = registry().context?.active();
  if (caller === undefined) return undefined;
  return (headers, isCopy, send) =>
    within(isCopy || "traceparent" in headers ? extract(ROOT, headers) : caller, send);
}
