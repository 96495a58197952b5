/**
 * Accesses OpenTelemetry's context API without depending on it. The user loads the API and
 * registers a context manager and propagators. This file finds them on the global object, where the
 * API stores them, and describes them with structural types.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** Immutable values that travel with a call. */
export interface Context {
  /** Returns the value for `key`. */
  getValue(key: symbol): unknown;
  /** Returns a copy of the context with `key` set. */
  setValue(key: symbol, value: unknown): Context;
  /** Returns a copy of the context without `key`. */
  deleteValue(key: symbol): Context;
}

/** A message's headers. `Carrier`, `Setter` and `Getter` are OpenTelemetry's terms. */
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

const REGISTRY_KEY = /* @__PURE__ */ Symbol.for("opentelemetry.js.api.1");

const headerSetter: Setter = {
  set: (carrier, name, value) => void (carrier[name] = value),
};
const headerGetter: Getter = {
  get(carrier, name) {
    const value = Object.hasOwn(carrier, name) ? carrier[name] : undefined;
    // Accept only tabs and printable ASCII. A propagator may copy the value into an HTTP request,
    // where any other character would throw.
    return typeof value === "string" && !/[^\t -~]/.test(value) ? value : undefined;
  },
  keys: (carrier) => Object.keys(carrier),
};

export function registry(): ContextRegistry {
  return (globalThis as { [REGISTRY_KEY]?: ContextRegistry })[REGISTRY_KEY] ?? {};
}

/** A minimal `Context`, needed because the API's own empty context is not in the registry. */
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

/** The empty context. */
export const ROOT_CONTEXT: Context = /* @__PURE__ */ new Values(/* @__PURE__ */ new Map());

export function activeContext(): Context {
  return registry().context?.active() ?? ROOT_CONTEXT;
}

/** Calls `run` with `context` active. If no context manager is registered, it just calls `run`. */
export function within<T>(context: Context, run: () => T): T {
  const manager = registry().context;
  return manager === undefined ? run() : manager.with(context, run);
}

/**
 * Starts work that outlives the current call, without that call's span and baggage. Other context
 * values are kept, such as the flag that suppresses tracing.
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
  // Sentry's propagator works only on the active context, and its manager activates a copy of the
  // context that it is given. So activate ours, then inject whichever is active.
  within(context, () => propagation.inject(manager?.active() ?? context, carrier, headerSetter));
}

/** Adds what the propagators read from `carrier` to `context`. If they throw, returns `context`. */
export function extract(context: Context, carrier: Carrier): Context {
  return orUndefined(() => registry().propagation?.extract(context, carrier, headerGetter)) ??
    context;
}

/**
 * Sends one message with that message's trace active.
 *
 * @param headers The message's headers.
 * @param isCopy True for a retry or a dead letter. Its trace comes only from its `traceparent`
 *   header, never from the caller.
 * @param send Calls the broker's client.
 */
export type TraceScope = (
  headers: Readonly<Record<string, unknown>>,
  isCopy: boolean,
  send: () => void,
) => void;

/**
 * Captures the trace of a publish, for a transport that may send the message later, while another
 * message's trace is active. An instrumented client would otherwise overwrite the message's
 * `traceparent` header with that other trace.
 *
 * @returns The scope, or `undefined` if OpenTelemetry has no context manager.
 * @internal Exported for the packages of this library.
 */
export function traceScope(): TraceScope | undefined {
  const callerContext = registry().context?.active();
  if (callerContext === undefined) return undefined;
  return (headers, isCopy, send) =>
    within(
      isCopy || "traceparent" in headers ? extract(ROOT_CONTEXT, headers) : callerContext,
      send,
    );
}
