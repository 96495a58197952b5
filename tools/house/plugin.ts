/**
 * The `deno lint` plugin with the project's house rules. They cover imports between folders, access
 * to the clock, and the structure and portability of a file.
 *
 * @module
 */

import { layers } from "./layers.ts";
import { files, portable, purity } from "./shape.ts";
import { time } from "./time.ts";

const plugin: Deno.lint.Plugin = {
  name: "house",
  rules: { layers, time, files, purity, portable },
};

export default plugin;
