/**
 * Renders a queue's busiest keys, for its own page and for the workers page.
 *
 * @module
 */

import type { QueueWork } from "@bq/core/operations";
import { html } from "hono/html";
import { type BusyKey, capText, KEYS_NOTE, keyState, limitedKeysText } from "../../text/keys.ts";
import { redact } from "../../text/secrets.ts";
import { displayText, formatCount, type Html } from "./format.ts";

/** Renders the keys that have a cap, and those over a rate limit. Empty if there are none. */
export function keyList({ keys, limitedKeys }: Pick<QueueWork, "keys" | "limitedKeys">): Html {
  const table = keys && html`
    <table class="rows workers keys">
      <thead>
        <tr>
          <th>Busiest keys</th>
          <th>Cap</th>
          <th class="number">Running</th>
          <th class="number">Waiting</th>
        </tr>
      </thead>
      <tbody>${keys.map(keyRow)}</tbody>
    </table>
    <p class="foot">${KEYS_NOTE}</p>
  `;
  const limited = limitedKeys && limitedKeysText(limitedKeys.map(displayKey));
  return html`${table}${limited && html`<p class="foot">${limited}</p>`}`;
}

function displayKey(key: string): string {
  return displayText(redact(key));
}

function keyRow(load: BusyKey): Html {
  const waiting = `${load.isLowerBound ? "≥ " : ""}${formatCount(load.waiting)}`;
  return html`
    <tr>
      <th scope="row">
        <code>${displayKey(load.key)}</code>
        <span class="chip ${load.isAtCap && "ready"}">${keyState(load)}</span>
      </th>
      <td data-label="Cap">${capText(load)}</td>
      <td class="number" data-label="Running">${formatCount(load.running)}</td>
      <td class="number" data-label="Waiting">${waiting}</td>
    </tr>
  `;
}
