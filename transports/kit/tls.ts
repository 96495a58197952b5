/**
 * Declares the TLS options that transports accept, and classifies handshake errors, which Deno, Bun
 * and Node report in different ways.
 *
 * @module
 */

/**
 * Options for `connect` from `node:tls`. Any that are not listed here are passed through as well.
 * They are redeclared because using Node's types, or a client's, would require `@types/node`.
 */
export interface TlsOptions {
  /** Trusted certificate authorities, in PEM format. They replace the system's defaults. */
  readonly ca?: string | Uint8Array | readonly (string | Uint8Array)[] | undefined;
  /** The client's certificate chain, in PEM format. */
  readonly cert?: string | Uint8Array | readonly (string | Uint8Array)[] | undefined;
  /** The client's private key, in PEM format. */
  readonly key?: string | Uint8Array | readonly (string | object)[] | undefined;
  /** The client's private key and certificate chain, in PKCS #12 format. */
  readonly pfx?: string | Uint8Array | readonly (string | object)[] | undefined;
  /** The passphrase for `key` or `pfx`. */
  readonly passphrase?: string | undefined;
  /** The name that the server's certificate must match, if it differs from the host. */
  readonly servername?: string | undefined;
  /** If false, any certificate is accepted, including an attacker's. */
  readonly rejectUnauthorized?: boolean | undefined;
  /** Replaces the check of the server's name. Return an error to reject the certificate. */
  // The type is taken from a method, whose parameters TypeScript checks loosely. So a function with
  // a more specific certificate type, such as Node's, is accepted.
  readonly checkServerIdentity?:
    | { check(host: string, certificate: object): Error | undefined }["check"]
    | undefined;
  /** The oldest protocol version to allow. */
  readonly minVersion?: "TLSv1" | "TLSv1.1" | "TLSv1.2" | "TLSv1.3" | undefined;
  /** The cipher suites, in OpenSSL notation. */
  readonly ciphers?: string | undefined;
}

const CERTIFICATE_CODE =
  /^(CERT_|UNABLE_TO_|ERR_TLS_CERT_|ERR_SSL_\w*CERTIFICATE|(DEPTH_ZERO_)?SELF_SIGNED_CERT|HOSTNAME_MISMATCH$|INVALID_CA$)/;
const NO_TLS_CODE = /^ERR_SSL_(WRONG_VERSION_NUMBER|PACKET_LENGTH_TOO_LONG|HTTP_REQUEST)$/;
// Each alternative in the two message patterns has a space, so that a host name cannot match it.
const CERTIFICATE_MESSAGE =
  /invalid peer certificate|self[- ]signed certificate|certificate (has expired|verify|is not|not |unknown)|unable to (get|verify) [a-z ]*(certificate|signature)|does not match certificate|fatal alert: (\w*Certificate|UnknownCA)/i;
const NO_TLS_MESSAGE = /wrong version number|packet length too long|received corrupt message/i;

/**
 * Recognises TLS handshake errors that a retry cannot fix.
 *
 * @param error The error from the socket.
 * @returns `certificate` if either side rejects the other's certificate, `noTls` if the peer
 * replies without TLS, and undefined for any other error.
 * @internal Exported for the packages of this library.
 */
export function tlsFailure(
  error: { readonly message: string; readonly code?: unknown },
): "certificate" | "noTls" | undefined {
  const code = String(error.code);
  if (CERTIFICATE_CODE.test(code) || CERTIFICATE_MESSAGE.test(error.message)) return "certificate";
  return NO_TLS_CODE.test(code) || NO_TLS_MESSAGE.test(error.message) ? "noTls" : undefined;
}
