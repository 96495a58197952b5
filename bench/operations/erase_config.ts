/**
 * The config with which `erase_program.ts` runs `bq erase`.
 *
 * @module
 */

export default { outbox: false };
