/**
 * Publishes to Azure Service Bus using only `fetch` and WebCrypto, for platforms without TCP.
 *
 * @module
 */

export { serviceBusRest, type ServiceBusRestOptions } from "./transport.ts";
export type { NamespaceOptions } from "../options.ts";
export type { AccessToken, TokenCredential } from "../connecting/tokens.ts";
