/**
 * Realistic payloads for benchmarks: nested, with floats, non-ASCII text and a long integer.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";

const PRODUCTS = ["Grüner Tee", "Crème brûlée", "抹茶ラテ", "Żurek w chlebie", "Espresso ☕"];

/** The number of lines in a small order, of about 0.5 KB, and in a large one, of about 60 KB. */
export const ORDER_SIZES = { small: 3, large: 600 } as const;

/** Returns an order whose `id` is beyond 2^53. Each `serial` gives other values. */
export function orderOf(serial: number, lineCount: number): JsonObject {
  return {
    id: 1_234_567_890_123_456_789n + BigInt(serial),
    customer: {
      name: `Zoë Müller ${serial}`,
      email: `zoe.${serial}@shop.example`,
      address: { street: `Königstraße ${serial % 200}`, city: "São Paulo", lat: -23.55052 },
    },
    lines: Array.from({ length: lineCount }, (_, index) => ({
      sku: `SKU-${serial}-${index}`,
      title: PRODUCTS[(serial + index) % PRODUCTS.length]!,
      quantity: 1 + index % 4,
      price: (199 + (serial * 31 + index * 17) % 9_800) / 100,
      tags: ["food", index % 2 === 0 ? "fresh" : "frozen"],
    })),
    paid: serial % 3 !== 0,
    note: null,
  };
}
