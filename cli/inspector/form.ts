/**
 * Reads the fields of a submitted form. A missing field can mean "no limit", so a form that lost
 * its fields on the way must not be mistaken for an empty one.
 *
 * @module
 */

import { isBytes } from "@bq/core/transport";
import type { Context } from "hono";
import { HTTPException } from "hono/http-exception";

/** Add this to the URL of a form that always submits a field, so that a lost body is noticed. */
export const HAS_FIELDS = { fields: true } as const;

/** The second argument that `getRequestListener` of `@hono/node-server` passes to a handler. */
interface NodeBindings {
  /** Node's request. A body parser, such as `express.urlencoded()`, stores its result in `body`. */
  readonly incoming?: { readonly body?: unknown };
}

/**
 * Returns a form's fields, even if the application's body parser has already consumed the body.
 *
 * @throws {HTTPException} 400 if the form had fields, but none arrived.
 */
export async function readForm(c: Context): Promise<URLSearchParams> {
  const text = c.req.raw.bodyUsed ? "" : await c.req.text();
  const form = fieldsOf(text || (c.env as NodeBindings | undefined)?.incoming?.body);
  const hadFields = Number(c.req.header("content-length")) > 0 || c.req.query("fields") === "true";
  if (form.size > 0 || !hadFields) return form;
  const message = "Cannot read the form: its fields did not reach the inspector, so nothing was " +
    "changed. Mount the inspector before any middleware that reads the request's body.";
  throw new HTTPException(400, { message });
}

/** Converts a body, which a parser may have left as text, as bytes, or as an object of fields. */
function fieldsOf(body: unknown): URLSearchParams {
  if (typeof body === "string") return new URLSearchParams(body);
  if (isBytes(body)) return new URLSearchParams(new TextDecoder().decode(body));
  const form = new URLSearchParams();
  for (const [name, value] of Object.entries(body ?? {})) {
    // A repeated field becomes an array or, in some parsers, an object with numeric keys.
    const values: unknown[] = typeof value === "object" ? Object.values(value ?? {}) : [value];
    for (const item of values) form.append(name, String(item));
  }
  return form;
}
