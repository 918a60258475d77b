/**
 * The data to which SCRAM-SHA-256-PLUS binds: `tls-server-end-point`, a hash of the server's certificate (RFC 5929,
 * section 4.1). The hash function is that of the certificate's signature, as in Postgres' be_tls_get_certificate_hash.
 */
import { createHash, type X509Certificate } from 'node:crypto';

/** Matches the hash function within OpenSSL's name for a signature algorithm. */
const HASH_IN_NAME = /md5|sha3-\d+|sha512-\d+|sha\d+/i;
const RSA_PSS = '1.2.840.113549.1.1.10';
/**
 * The DER encoding, in hex, of the object identifier prefix 2.16.840.1.101.3.4.2. The byte that follows it is a 1-based
 * index into NIST_HASHES.
 */
const NIST_HASH_PREFIX = '6086480165030402';
const NIST_HASHES = 'sha256 sha384 sha512 sha224 sha512-224 sha512-256 sha3-224 sha3-256 sha3-384 sha3-512'.split(' ');
/** The tag of `hashAlgorithm` in RSASSA-PSS-params (RFC 4055). */
const HASH_PARAMETER = 0xa0;

/**
 * Returns the certificate's hash, or undefined if its signature has no hash function, as with Ed25519. No client can
 * bind to such a certificate.
 */
export function certificateHash(certificate: X509Certificate): Buffer | undefined {
  const name =
    certificate.signatureAlgorithmOid === RSA_PSS
      ? hashOfPss(certificate.raw)
      : HASH_IN_NAME.exec(certificate.signatureAlgorithm ?? '')?.[0];
  if (name === undefined) return undefined;
  return createHash(/^(md5|sha1)$/i.test(name) ? 'sha256' : name)
    .update(certificate.raw)
    .digest();
}

/**
 * Returns the name of the hash function of a certificate that is signed with RSA-PSS. Such a signature names the
 * function in its parameters.
 */
function hashOfPss(der: Buffer): string | undefined {
  const [, signatureAlgorithm] = childrenOf(der);
  const [, parameters] = childrenOf(signatureAlgorithm);
  const hashParameter = childrenOf(parameters).find((parameter) => parameter[0] === HASH_PARAMETER);
  if (hashParameter === undefined) return 'sha1';
  const [identifier] = childrenOf(childrenOf(hashParameter)[0]);
  if (identifier?.toString('hex', 2, identifier.length - 1) !== NIST_HASH_PREFIX) return undefined;
  return NIST_HASHES[identifier.at(-1)! - 1];
}

/**
 * Splits a constructed DER value, such as a SEQUENCE, into its elements, each including its tag and length. It does not
 * validate the encoding, because OpenSSL already has.
 */
function childrenOf(value: Buffer | undefined): Buffer[] {
  if (value === undefined) return [];
  const children: Buffer[] = [];
  for (let rest = value.subarray(headerOf(value).bytes); rest.length > 0;) {
    const { bytes, contentBytes } = headerOf(rest);
    children.push(rest.subarray(0, bytes + contentBytes));
    rest = rest.subarray(bytes + contentBytes);
  }
  return children;
}

function headerOf(value: Buffer): { readonly bytes: number; readonly contentBytes: number } {
  const first = value.readUInt8(1);
  if (first < 0x80) return { bytes: 2, contentBytes: first };
  return { bytes: 2 + (first - 0x80), contentBytes: value.readUIntBE(2, first - 0x80) };
}
