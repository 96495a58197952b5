/**
 * The options that the plugin and the schema of a definition share.
 *
 * @module
 */

/** Options of {@linkcode schema}. */
export interface SchemaOptions {
  /**
   * Called with one warning for each schema with rules that are not checked, and for each file of a
   * registry that cannot be read.
   *
   * @default {console.warn}
   */
  readonly onWarning?: (message: string) => void;
}
