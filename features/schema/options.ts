/**
 * The options shared by the `schema` plugin and `standardSchema`.
 *
 * @module
 */

/** Options of {@linkcode schema}. */
export interface SchemaOptions {
  /**
   * Receives one warning for each schema with rules that the validator ignores, and for each
   * registry file that cannot be read.
   *
   * @default {console.warn}
   */
  readonly onWarning?: (message: string) => void;
}
