/**
 * Service Bus tokens for AMQP and HTTP: a shared access signature by WebCrypto, or a token of Microsoft Entra ID.
 * Contract: A19.
 *
 * @module
 */

import {
  askCredentials,
  type Clock,
  ConnectionError,
  type CredentialsOption,
  signHmac,
  toBase64Text,
  unwrap,
} from "@bq/core/transport";

/** An access token. */
export interface AccessToken {
  /** The token. */
  readonly token: string;
  /** The expiry time, in Unix milliseconds. */
  readonly expiresOnTimestamp: number;
}

/** A source of Microsoft Entra ID tokens. Every credential class of `@azure/identity` has this shape. */
export interface TokenCredential {
  /** Returns a token for a scope. */
  getToken(scope: string): Promise<AccessToken | null>;
}

/** A source of tokens in the shape that the SDK uses. The scope of a signature is the URL of an entity. */
export interface TokenProvider extends TokenCredential {
  readonly isSasTokenProvider?: boolean;
}

/** A login: a key, a ready signature, or Entra ID. */
export type Login =
  | { readonly key: CredentialsOption }
  | { readonly signature: string }
  | { readonly entra: TokenCredential };

const ENTRA_SCOPE = "https://servicebus.azure.net//.default";
const DEFAULT_KEY_NAME = "RootManageSharedAccessKey";
/** The SDK renews a signature after 45 minutes. */
const SIGNATURE_LIFETIME_MS = 3_600_000;

/** Makes the token source of a login. It calls a `credentials` function for every token. */
export function tokenProvider(login: Login, clock: Clock, signal: AbortSignal): TokenProvider {
  if ("entra" in login) return login.entra;
  return {
    isSasTokenProvider: true,
    async getToken(url) {
      const expiresOnTimestamp = clock.now() + SIGNATURE_LIFETIME_MS;
      if ("signature" in login) return { token: login.signature, expiresOnTimestamp };
      const { username = DEFAULT_KEY_NAME, password } = await askCredentials(login.key, signal);
      const resource = encodeURIComponent(url);
      const expiry = Math.floor(expiresOnTimestamp / 1_000);
      const utf8 = new TextEncoder();
      const signed = utf8.encode(`${resource}\n${expiry}`);
      const signature = toBase64Text(await signHmac(utf8.encode(unwrap(password)), signed));
      const token = `SharedAccessSignature sr=${resource}&sig=${encodeURIComponent(signature)}` +
        `&se=${expiry}&skn=${encodeURIComponent(unwrap(username))}`;
      return { token, expiresOnTimestamp };
    },
  };
}

/**
 * Returns the value of the `Authorization` header for the URL of an entity.
 *
 * @throws {ConnectionError} when the credential has no token; it may have one later.
 */
export async function authorization(tokens: TokenProvider, url: string): Promise<string> {
  const { token } = await tokens.getToken(tokens.isSasTokenProvider ? url : ENTRA_SCOPE) ?? {};
  if (typeof token === "string") return tokens.isSasTokenProvider ? token : `Bearer ${token}`;
  throw new ConnectionError("Cannot log in to Service Bus: 'credentials' returned no token");
}
