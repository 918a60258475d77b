/**
 * The formats of password hashes that the rule `password` can write.
 *
 * A hash names its own cost, so an application accepts any. Each format therefore has one fixed, low cost. A value of
 * the source cannot make masking slow, and its cost, which can reveal when its owner last logged in, is not copied.
 */
import { argon2Sync, createHash, pbkdf2Sync, scryptSync } from 'node:crypto';
import { encodeBase64, hashSync } from 'bcryptjs';

export interface PasswordFormat {
  /** Matches a whole hash. Its groups are passed to `encode`, so each may match only a few fixed texts. */
  readonly pattern: RegExp;
  /** True if the format does not name its cost, so that each hash takes about a tenth of a second. */
  readonly isSlow?: boolean;
  /** `salt` has `SALT_BYTES` bytes. */
  encode(password: string, salt: Buffer, groups: readonly string[]): string;
}

export const SALT_BYTES = 16;

const ITERATIONS = 1000;
/** Werkzeug allows scrypt too little memory if N is below 96. */
const SCRYPT = { logN: 8, N: 256, r: 8, p: 1 };
const DIGEST_BYTES: Readonly<Record<string, number>> = { sha1: 20, sha256: 32, sha512: 64 };

export const PASSWORD_FORMATS: readonly PasswordFormat[] = [
  // bcrypt: alone, in Spring Security, and in Django.
  {
    pattern: /^(|\{bcrypt\}|bcrypt\$|bcrypt_sha256\$)(\$2[aby]\$)\d\d\$[./A-Za-z0-9]{53}$/,
    encode(password, salt, [prefix, version]) {
      const input = prefix === 'bcrypt_sha256$' ? createHash('sha256').update(password).digest('hex') : password;
      return prefix + hashSync(input, `${version}04$${encodeBase64(salt, SALT_BYTES)}`);
    },
  },
  // Argon2 as a PHC string: alone, in Django, and in Spring Security.
  {
    pattern:
      /^(|argon2|\{argon2(?:@SpringSecurity_v5_8)?\})\$(argon2(?:id|i|d))\$(?:v=\d+\$)?[mtp=\d,]+(?:\$[\w+/]+){2}$/,
    encode(message, nonce, [prefix, variant]) {
      const cost = { memory: 64, passes: 1, parallelism: 1 };
      const hash = argon2Sync(variant as 'argon2id', { message, nonce, tagLength: 32, ...cost });
      return `${prefix}$${variant}$v=19$m=64,t=1,p=1$${unpadded(nonce)}$${unpadded(hash)}`;
    },
  },
  // Django
  {
    pattern: /^pbkdf2_(sha1|sha256)\$\d+\$[^$]+\$[\w+/]+=*$/,
    encode(password, salt, [digest]) {
      const hash = pbkdf2(password, textOf(salt), digest!).toString('base64');
      return `pbkdf2_${digest}$${ITERATIONS}$${textOf(salt)}$${hash}`;
    },
  },
  {
    pattern: /^scrypt\$\d+\$[^$]+\$\d+\$\d+\$[\w+/]+=*$/,
    encode(password, salt) {
      const hash = scryptSync(password, textOf(salt), 64, SCRYPT).toString('base64');
      return ['scrypt', SCRYPT.N, textOf(salt), SCRYPT.r, SCRYPT.p, hash].join('$');
    },
  },
  // passlib
  {
    pattern: /^\$pbkdf2(|-sha256|-sha512)\$\d+(?:\$[\w./]+){2}$/,
    encode(password, salt, [suffix]) {
      const parts = [salt, pbkdf2(password, salt, suffix!.slice(1) || 'sha1')];
      return `$pbkdf2${suffix}$${ITERATIONS}$${parts.map(unpadded).join('$').replaceAll('+', '.')}`;
    },
  },
  {
    pattern: /^\$scrypt\$ln=\d+,r=\d+,p=\d+(?:\$[\w+/]+){2}$/,
    encode(password, salt) {
      const hash = unpadded(scryptSync(password, salt, 32, SCRYPT));
      return `$scrypt$ln=${SCRYPT.logN},r=${SCRYPT.r},p=${SCRYPT.p}$${unpadded(salt)}$${hash}`;
    },
  },
  // Werkzeug
  {
    pattern: /^pbkdf2:(sha1|sha256|sha512)(?::\d+)?\$[^$]+\$[\da-f]+$/,
    encode(password, salt, [digest]) {
      const hash = pbkdf2(password, textOf(salt), digest!).toString('hex');
      return `pbkdf2:${digest}:${ITERATIONS}$${textOf(salt)}$${hash}`;
    },
  },
  {
    pattern: /^scrypt:\d+:\d+:\d+\$[^$]+\$[\da-f]+$/,
    encode(password, salt) {
      const hash = scryptSync(password, textOf(salt), 64, SCRYPT).toString('hex');
      return `scrypt:${SCRYPT.N}:${SCRYPT.r}:${SCRYPT.p}$${textOf(salt)}$${hash}`;
    },
  },
  // Spring Security
  {
    pattern: /^(\{scrypt(?:@SpringSecurity_v5_8)?\})\$[\da-f]+(?:\$[\w+/]+=*){2}$/,
    encode(password, salt, [prefix]) {
      const cost = ((SCRYPT.logN << 16) | (SCRYPT.r << 8) | SCRYPT.p).toString(16);
      return [prefix, cost, salt.toString('base64'), scryptSync(password, salt, 32, SCRYPT).toString('base64')].join(
        '$',
      );
    },
  },
  {
    pattern: /^\{pbkdf2\}[\da-f]{80}$/,
    isSlow: true,
    encode: (password, salt) => `{pbkdf2}${withKey(password, salt.subarray(0, 8), 185_000, 'sha1').toString('hex')}`,
  },
  {
    pattern: /^\{pbkdf2@SpringSecurity_v5_8\}[\da-f]{96}$/,
    isSlow: true,
    encode: (password, salt) =>
      `{pbkdf2@SpringSecurity_v5_8}${withKey(password, salt, 310_000, 'sha256').toString('hex')}`,
  },
  // ASP.NET Identity 2: a zero byte, the salt and the key.
  {
    pattern: /^A[A-P][A-Za-z\d+/]{63}[AQgw]==$/,
    encode: (password, salt) => Buffer.concat([Buffer.of(0), withKey(password, salt, 1000, 'sha1')]).toString('base64'),
  },
  // ASP.NET Identity 3: the byte 1; the digest, iterations and salt length as big-endian 32-bit numbers; salt and key.
  {
    pattern: /^AQAAAA([AEI])[A-Za-z\d+/]{53,}=*$/,
    encode(password, salt, [letter]) {
      const digest = 'AEI'.indexOf(letter!);
      const header = Buffer.alloc(13, 1);
      for (const [at, number] of [digest, ITERATIONS, SALT_BYTES].entries()) header.writeUInt32BE(number, 1 + at * 4);
      const rest = withKey(password, salt, ITERATIONS, ['sha1', 'sha256', 'sha512'][digest]!);
      return Buffer.concat([header, rest]).toString('base64');
    },
  },
  // MediaWiki
  {
    pattern: /^:pbkdf2:(sha256|sha512):\d+:\d+(?::[\w+/]+=*){2}$/,
    encode(password, salt, [digest]) {
      const parts = [salt, pbkdf2(password, salt, digest!)].map((bytes) => bytes.toString('base64'));
      return ['', 'pbkdf2', digest, ITERATIONS, DIGEST_BYTES[digest!], ...parts].join(':');
    },
  },
];

function pbkdf2(password: string, salt: string | Buffer, digest: string): Buffer {
  return pbkdf2Sync(password, salt, ITERATIONS, DIGEST_BYTES[digest]!, digest);
}

/** Returns the salt, followed by a PBKDF2 key of 32 bytes. */
function withKey(password: string, salt: Buffer, iterations: number, digest: string): Buffer {
  return Buffer.concat([salt, pbkdf2Sync(password, salt, iterations, 32, digest)]);
}

/** Returns a salt of 16 characters, for the formats that hash the salt's text. */
function textOf(salt: Buffer): string {
  return salt.toString('hex', 0, 8);
}

function unpadded(bytes: Buffer): string {
  return bytes.toString('base64').replace(/=+$/, '');
}
