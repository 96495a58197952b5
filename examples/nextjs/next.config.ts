/**
 * The Next.js configuration.
 *
 * @module
 */

import type { NextConfig } from "next";

const config: NextConfig = {
  // Needed only if you installed with `bun add`, which installs the library as TypeScript source.
  transpilePackages: ["@bq/core"],
};

export default config;
