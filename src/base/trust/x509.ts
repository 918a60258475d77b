/**
 * Encodes and signs X.509 certificates (RFC 5280) with P-256 keys. Node can read certificates, but cannot create them.
 * Each new endpoint needs a certificate before its first start, and a general ASN.1 library would delay that start.
 *
 * In DER, a value is a tag byte, a length and the content. A length below 128 is one byte. A longer one is the byte
 * 0x80 + n, followed by n bytes.
 */
import assert from 'node:assert/strict';
import { hash, type KeyObject, randomBytes, sign, X509Certificate } from 'node:crypto';
import { isIP } from 'node:net';

export interface Signer {
  /** The DER encoding of the authority's name. */
  readonly name: Buffer;
  readonly publicKey: KeyObject;
  readonly privateKey: KeyObject;
}

export interface Validity {
  readonly notBefore: Date;
  readonly notAfter: Date;
}

const TAG = {
  ...{ boolean: 0x01, integer: 0x02, bits: 0x03, octets: 0x04, oid: 0x06, printable: 0x13, utcTime: 0x17 },
  ...{ generalizedTime: 0x18, sequence: 0x30, set: 0x31 },
  // These have a meaning only in their place.
  ...{ version: 0xa0, extensions: 0xa3, keyIdentifier: 0x80, dnsName: 0x82, ipAddress: 0x87 },
};
/** Encoded object identifiers. */
const OID = {
  commonName: '550403', // 2.5.4.3
  subjectKeyIdentifier: '551d0e', // 2.5.29.14
  keyUsage: '551d0f', // 2.5.29.15
  subjectAltName: '551d11', // 2.5.29.17
  basicConstraints: '551d13', // 2.5.29.19
  authorityKeyIdentifier: '551d23', // 2.5.29.35
  extendedKeyUsage: '551d25', // 2.5.29.37
  serverAuth: '2b06010505070301', // 1.3.6.1.5.5.7.3.1
  ecdsaWithSha256: '2a8648ce3d040302', // 1.2.840.10045.4.3.2
};
/** A bit string begins with the number of unused bits in its last byte. */
const KEY_USAGE = { digitalSignature: [7, 0b1000_0000], certificatesAndCrls: [1, 0b0000_0110] };
const TRUE = der(TAG.boolean, [0xff]);
const CRITICAL = TRUE;
/** The size of an uncompressed P-256 point, with which the encoding of a public key ends. */
const POINT_BYTES = 65;

/** Returns the PEM of a self-signed certificate that can sign only the certificates of servers. */
export function signRoot(signer: Signer, validity: Validity): string {
  return signCertificate(signer, signer.name, signer.publicKey, validity, [
    extension('basicConstraints', CRITICAL, der(TAG.octets, sequence(TRUE, der(TAG.integer, [0])))),
    extension('keyUsage', CRITICAL, der(TAG.octets, der(TAG.bits, KEY_USAGE.certificatesAndCrls))),
  ]);
}

/** Returns the PEM of a server's certificate for the host names and IP addresses in `hosts`. */
export function signServer(signer: Signer, publicKey: KeyObject, hosts: readonly string[], validity: Validity): string {
  const names = hosts.map((host) =>
    isIP(host) === 0 ? der(TAG.dnsName, Buffer.from(host)) : der(TAG.ipAddress, addressBytes(host)),
  );
  return signCertificate(signer, encodeName('Strata'), publicKey, validity, [
    extension('basicConstraints', CRITICAL, der(TAG.octets, sequence())),
    extension('keyUsage', CRITICAL, der(TAG.octets, der(TAG.bits, KEY_USAGE.digitalSignature))),
    extension('extendedKeyUsage', der(TAG.octets, sequence(oid('serverAuth')))),
    extension('subjectAltName', der(TAG.octets, sequence(...names))),
    extension('authorityKeyIdentifier', der(TAG.octets, sequence(der(TAG.keyIdentifier, keyId(signer.publicKey))))),
  ]);
}

export function encodeName(commonName: string): Buffer {
  assert.match(commonName, /^[a-z\d ]+$/i);
  return sequence(der(TAG.set, sequence(oid('commonName'), der(TAG.printable, Buffer.from(commonName)))));
}

/** Returns the encoded subject of a version 3 certificate. */
export function subjectOf({ raw }: X509Certificate): Buffer {
  const bounds = (at: number): { start: number; end: number } => {
    const first = raw.readUInt8(at + 1);
    const start = at + 2 + (first < 0x80 ? 0 : first - 0x80);
    return { start, end: start + (first < 0x80 ? first : raw.readUIntBE(at + 2, first - 0x80)) };
  };
  let at = bounds(bounds(0).start).start;
  // Skip the version, the serial number, the algorithm, the issuer and the validity.
  for (let skipped = 0; skipped < 5; skipped++) at = bounds(at).end;
  return raw.subarray(at, bounds(at).end);
}

function signCertificate(
  signer: Signer,
  subject: Buffer,
  publicKey: KeyObject,
  { notBefore, notAfter }: Validity,
  extensions: readonly Buffer[],
): string {
  const algorithm = sequence(oid('ecdsaWithSha256'));
  const subjectKeyId = extension('subjectKeyIdentifier', der(TAG.octets, der(TAG.octets, keyId(publicKey))));
  const signed = sequence(
    der(TAG.version, der(TAG.integer, [2])), // This stands for version 3.
    der(TAG.integer, [1], randomBytes(16)), // The first byte keeps the serial number positive and without padding.
    algorithm,
    signer.name,
    sequence(time(notBefore), time(notAfter)),
    subject,
    publicKey.export({ type: 'spki', format: 'der' }),
    der(TAG.extensions, sequence(...extensions, subjectKeyId)),
  );
  const signature = der(TAG.bits, [0], sign('sha256', signed, signer.privateKey));
  return new X509Certificate(sequence(signed, algorithm, signature)).toString();
}

function keyId(publicKey: KeyObject): Buffer {
  return hash('sha1', publicKey.export({ type: 'spki', format: 'der' }).subarray(-POINT_BYTES), 'buffer');
}

function addressBytes(address: string): Uint8Array {
  if (isIP(address) === 4) return Uint8Array.from(address.split('.'), Number);
  // A URL prints only hexadecimal groups, with at most one `::`. A certificate cannot name a zone, as in `::1%lo`.
  const canonical = new URL(`http://[${address.split('%')[0]}]`).hostname.slice(1, -1);
  const [head = '', tail = ''] = canonical
    .split('::')
    .map((half) => half.replaceAll(/:?([\da-f]+)/g, (_, group: string) => group.padStart(4, '0')));
  return Buffer.from(head + tail.padStart(32 - head.length, '0'), 'hex');
}

/** Years before 2050 must have two digits. */
function time(date: Date): Buffer {
  const text = date.toISOString().replaceAll(/[-:T]|\.\d+/g, '');
  return date.getUTCFullYear() < 2050
    ? der(TAG.utcTime, Buffer.from(text.slice(2)))
    : der(TAG.generalizedTime, Buffer.from(text));
}

function extension(name: keyof typeof OID, ...fields: Buffer[]): Buffer {
  return sequence(oid(name), ...fields);
}

function oid(name: keyof typeof OID): Buffer {
  return der(TAG.oid, Buffer.from(OID[name], 'hex'));
}

function sequence(...items: Buffer[]): Buffer {
  return der(TAG.sequence, ...items);
}

function der(tag: number, ...parts: readonly (Uint8Array | number[])[]): Buffer {
  const content = Buffer.concat(parts.map((part) => Uint8Array.from(part)));
  const digits: number[] = [];
  for (let rest = content.length; rest > 0; rest >>= 8) digits.unshift(rest & 0xff);
  const length = content.length < 0x80 ? [content.length] : [0x80 + digits.length, ...digits];
  return Buffer.concat([Uint8Array.of(tag, ...length), content]);
}
