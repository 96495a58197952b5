/**
 * The files that a page loads. They are modules, so that they survive packing and compiling.
 *
 * @module
 */

import { CONTROLS } from "./controls.ts";
import { FRAME } from "./frame.ts";
import { LISTS } from "./lists.ts";
import { SCRIPT } from "./script.ts";

/** A file. */
export interface Asset {
  readonly name: string;
  readonly type: string;
  readonly text: string;
  /** Changes with the text, so that a browser may keep the file. */
  readonly version: string;
}

const ICON = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 24 24">
<rect width="24" height="24" rx="6" fill="#4f46e5"/>
<path d="M6 7h12M6 12h9M6 17h5" stroke="#fff" stroke-width="2.4" stroke-linecap="round"/>
</svg>`;

function asset(name: string, type: string, text: string): Asset {
  let hash = 0;
  for (const character of text) hash = (hash * 31 + character.charCodeAt(0)) >>> 0;
  return { name, type: `${type}; charset=utf-8`, text, version: hash.toString(36) };
}

/** Every file. */
export const ASSETS: Readonly<Record<"styles" | "script" | "icon", Asset>> = {
  styles: asset("inspector.css", "text/css", FRAME + CONTROLS + LISTS),
  script: asset("inspector.js", "text/javascript", SCRIPT),
  icon: asset("icon.svg", "image/svg+xml", ICON),
};
