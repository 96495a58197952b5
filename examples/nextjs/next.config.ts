/**
 * The settings of Next.js.
 *
 * @module
 */

import type { NextConfig } from "next";

const config: NextConfig = {
  // Needed only after `bun add`, which installs the library as TypeScript.
  transpilePackages: ["@bq/core"],
};

export default config;
