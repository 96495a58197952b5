/**
 * Provides the tokens that authenticate AMQP and HTTP requests to Service Bus. With a connection
 * string, a token is a shared access signature (SAS), either ready-made or signed here with
 * WebCrypto. With a token credential, it comes from Microsoft Entra ID. Contract: A19.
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

/** The result of {@linkcode TokenCredential.getToken}. */
export interface AccessToken {
  /** The value that authenticates a request, without a `Bearer` prefix. */
  readonly token: string;
  /** The expiry time, in Unix milliseconds. */
  readonly expiresOnTimestamp: number;
}

/** A source of Microsoft Entra ID tokens, such as any credential class of `@azure/identity`. */
export interface TokenCredential {
  /** Returns a token that is valid for `scope`, or null if none is available. */
  getToken(scope: string): Promise<AccessToken | null>;
}

/** A source of tokens in the shape that the Azure SDK expects. */
export interface TokenProvider extends TokenCredential {
  /** True if the tokens are signatures. The scope is then the URL of a queue or other entity. */
  readonly isSasTokenProvider?: boolean;
}

/** The ways to log in: a shared access key, a ready-made signature, or Entra ID. */
export type Login =
  | { readonly key: CredentialsOption }
  | { readonly signature: string }
  | { readonly entra: TokenCredential };

const ENTRA_SCOPE = "https://servicebus.azure.net//.default";
const DEFAULT_KEY_NAME = "RootManageSharedAccessKey";
/** One hour. The SDK renews a signature after 45 minutes. */
const SIGNATURE_LIFETIME_MS = 3_600_000;

/** Creates the provider for a login. If `login.key` is a function, it is called for every token. */
export function tokenProvider(login: Login, clock: Clock, signal: AbortSignal): TokenProvider {
  if ("entra" in login) return login.entra;
  return {
    isSasTokenProvider: true,
    async getToken(url) {
      const expiresOnTimestamp = clock.now() + SIGNATURE_LIFETIME_MS;
      if ("signature" in login) return { token: login.signature, expiresOnTimestamp };
      const { username = DEFAULT_KEY_NAME, password } = await askCredentials(login.key, signal);
      const resource = encodeURIComponent(url);
      const expirySeconds = Math.floor(expiresOnTimestamp / 1_000);
      const utf8 = new TextEncoder();
      const stringToSign = utf8.encode(`${resource}\n${expirySeconds}`);
      const signature = toBase64Text(await signHmac(utf8.encode(unwrap(password)), stringToSign));
      // `sr` is the resource, `sig` the signature, `se` the expiry and `skn` the key's name.
      const token = `SharedAccessSignature sr=${resource}&sig=${encodeURIComponent(signature)}` +
        `&se=${expirySeconds}&skn=${encodeURIComponent(unwrap(username))}`;
      return { token, expiresOnTimestamp };
    },
  };
}

/**
 * Returns the value of the `Authorization` header for the URL of an entity.
 *
 * @throws {ConnectionError} if the credential returns no token. This is not fatal, because it may
 *   return one later.
 */
export async function authorizationHeader(provider: TokenProvider, url: string): Promise<string> {
  const { token } = await provider.getToken(provider.isSasTokenProvider ? url : ENTRA_SCOPE) ?? {};
  if (typeof token === "string") return provider.isSasTokenProvider ? token : `Bearer ${token}`;
  throw new ConnectionError("Cannot log in to Service Bus: 'credentials' returned no token");
}
