/**
 * The static files that the inspector serves. Their contents are strings in TypeScript modules, so
 * that they are still available after the CLI has been packaged or compiled.
 *
 * @module
 */

import { CONTROLS } from "./controls.ts";
import { FRAME } from "./frame.ts";
import { LISTS } from "./lists.ts";
import { SCRIPT } from "./script.ts";

/** A file that is served from memory. */
export interface Asset {
  readonly name: string;
  /** The value of the `Content-Type` header. */
  readonly type: string;
  readonly text: string;
  /** A hash of the text. Pages add it to the URL, so that browsers can safely cache the file. */
  readonly version: string;
}

const FAVICON = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24">
<rect width="24" height="24" rx="6" fill="#4f46e5"/>
<path d="M6 7h12M6 12h9M6 17h5" stroke="#fff" stroke-width="2.4" stroke-linecap="round"/>
</svg>`;

function createAsset(name: string, type: string, text: string): Asset {
  let hash = 0;
  for (const character of text) hash = (hash * 31 + character.charCodeAt(0)) >>> 0;
  return { name, type: `${type}; charset=utf-8`, text, version: hash.toString(36) };
}

/** The files that every page loads. */
export const ASSETS: Readonly<Record<"styles" | "script" | "icon", Asset>> = {
  styles: createAsset("inspector.css", "text/css", FRAME + CONTROLS + LISTS),
  script: createAsset("inspector.js", "text/javascript", SCRIPT),
  icon: createAsset("icon.svg", "image/svg+xml", FAVICON),
};
