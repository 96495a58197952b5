/**
 * Publishes without a worker, for edge functions and web servers that need a small bundle.
 *
 * For typed messages, import `defineMessage` from this module.
 *
 * @module
 */

export { defineMessage } from "../../runtime/api/message.ts";
export { publishOnce } from "./publish_once.ts";
export { BabelPublisher, type BabelPublisherOptions } from "./publisher.ts";
