/** `test/applications/run` also has Django, passlib and Werkzeug verify the hashes of their formats. */
import assert from 'node:assert/strict';
import { createHash, pbkdf2Sync, scryptSync } from 'node:crypto';
import { test } from 'node:test';
import { parseRules, writeRule } from '../../api/masks/rules-document.ts';
import { PASSWORD_FORMATS } from './password-formats.ts';
import { isPasswordHash } from './password.ts';
import { misfitOf, valueMask, type ValueShape } from './value-mask.ts';

const RULE = { kind: 'password', value: 'development' } as const;
const TEXT = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };
const BCRYPT = '$2a$10$dXJ3SW6G7P50lGmMkkmwe.20cQQubK3.HZWzG3YB1tlRy.fqvM/BG';
/** From the manual of Spring Security, for the password "password". */
const SPRING_PBKDF2 = '{pbkdf2}5d923b44a6d129f3ddf3e3c8d29412723dcbde72445e8ef6bf3b508fbf17fa4ed4d6b99ca763d8dc';
const SPRING_SCRYPT =
  '{scrypt}$e0801$8bWJaSu2IKSn9Z9kM+TPXfOc/9bdYSrN1oD9qfVThWEwdRTnO7re7Ei+fUZRJ68k9lTyuTeUp4of4g24hHnazw==' +
  '$OAOec05+bXxvuu/1qZ6NUR+xQYvYv7BeL1QxwRpY5Pc=';
/** From the tests of ASP.NET Identity, for the password "my password". */
const IDENTITY_2 = 'AAABAgMEBQYHCAkKCwwNDg+ukCEMDf0yyQ29NYubggHIVY0sdEUfdyeM+E1LtH1uJg==';
const IDENTITY_3 = [
  'AQAAAAAAAAD6AAAAEAhftMyfTJylOlZT+eEotFXd1elee8ih5WsjXaR3PA9M',
  'AQAAAAEAACcQAAAAEAABAgMEBQYHCAkKCwwNDg+yWU7rLgUwPZb1Itsmra7cbxw2EFpwpVFIEtP+JIuUEw==',
  'AQAAAAIAAAAyAAAAEOMwvh3+FZxqkdMBz2ekgGhwQ4B6pZWND6zgESBuWiHw',
];
/** A value in each format. Where a format names its cost, this one would take years. */
const EXPENSIVE = [
  BCRYPT.replace('$10$', '$31$'),
  '$argon2id$v=19$m=4000000000,t=4000000000,p=1$zqxj$zqxj',
  'pbkdf2_sha256$2000000000$zqxj$zqxj',
  'scrypt$1099511627776$zqxj$8$1$zqxj',
  '$pbkdf2-sha512$2000000000$zqxj$zqxj',
  '$scrypt$ln=40,r=8,p=1$zqxj$zqxj',
  'pbkdf2:sha256:2000000000$zqxj$abcdef',
  'scrypt:1099511627776:8:1$zqxj$abcdef',
  '{scrypt}$280801$zqxj$zqxj',
  SPRING_PBKDF2,
  `{pbkdf2@SpringSecurity_v5_8}${'ab'.repeat(48)}`,
  IDENTITY_2,
  `AQAAAAI/////AAAAE${'zqxj'.repeat(16)}w==`,
  ':pbkdf2:sha512:2000000000:64:zqxj:zqxj',
];

function maskOf(shape: Partial<ValueShape> = {}, secret = 'secret') {
  return valueMask(RULE, { ...TEXT, ...shape }, secret);
}

test('each format has a fixed cost, and its result does not change between releases', () => {
  const masked = EXPENSIVE.map(maskOf());
  const formatsOf = (texts: string[]) => texts.map((text) => PASSWORD_FORMATS.find((f) => f.pattern.test(text)));
  assert.deepEqual(formatsOf(EXPENSIVE), PASSWORD_FORMATS);
  assert.deepEqual(formatsOf(masked), PASSWORD_FORMATS);
  assert.doesNotMatch(masked.join(), /zqxj/);
  const digestOf = (texts: string[]): string => createHash('md5').update(texts.join()).digest('hex');
  assert.equal(digestOf(masked.slice(0, 13)), '43954cd05cf72ea6a513b350f3ababdf');
  assert.equal(digestOf(masked.slice(13)), '5d898fe0ea6e8ec7e74b98e82e38659f');
});

test('with the same salt, formats of fixed cost give the hashes that their makers have published', () => {
  const encode = (hash: string, password: string, salt: Buffer): string =>
    PASSWORD_FORMATS.find(({ pattern }) => pattern.test(hash))!.encode(password, salt, []);
  assert.equal(encode(SPRING_PBKDF2, 'password', Buffer.from(SPRING_PBKDF2.slice(8, 40), 'hex')), SPRING_PBKDF2);
  assert.equal(encode(IDENTITY_2, 'my password', Buffer.from(IDENTITY_2, 'base64').subarray(1, 17)), IDENTITY_2);
});

test('the checks that accept published hashes of Spring Security and ASP.NET Identity accept masked ones', () => {
  const springAccepts = (hash: string, password: string): boolean => {
    const [, cost, salt, key] = hash.split('$') as [string, string, string, string];
    const [logN, r, p] = Buffer.from(cost.padStart(6, '0'), 'hex');
    const options = { N: 2 ** logN!, r: r!, p: p! };
    return scryptSync(password, Buffer.from(salt, 'base64'), 32, options).toString('base64') === key;
  };
  assert(springAccepts(SPRING_SCRYPT, 'password') && springAccepts(maskOf()(SPRING_SCRYPT), RULE.value));
  const identityAccepts = (hash: string, password: string): boolean => {
    const bytes = Buffer.from(hash, 'base64');
    const digest = ['sha1', 'sha256', 'sha512'][bytes.readUInt32BE(1)]!;
    const key = bytes.subarray(13 + bytes.readUInt32BE(9));
    return key.equals(pbkdf2Sync(password, bytes.subarray(13, -key.length), bytes.readUInt32BE(5), key.length, digest));
  };
  for (const hash of IDENTITY_3) {
    assert(identityAccepts(hash, 'my password') && identityAccepts(maskOf()(hash), RULE.value), hash);
  }
});

test('only a unique column has different hashes of one format, and each secret has its own salt', () => {
  const hashes = [BCRYPT, BCRYPT.replace('dXJ3', 'zqxj'), BCRYPT.replace('$10$', '$12$')];
  assert.equal(new Set(hashes.map(maskOf())).size, 1);
  assert.notEqual(maskOf()(BCRYPT), maskOf({}, 'another')(BCRYPT));
  const unique = [...hashes, '!a', '!b', SPRING_PBKDF2].map(maskOf({ isUnique: true }));
  assert.equal(new Set(unique).size, 6);
  assert.deepEqual(unique.map(isPasswordHash), [true, true, true, false, false, false]);
});

test('an unknown, locked or unfitting value becomes unusable, and an empty one stays empty', () => {
  const values = ['zqxj', '!zqxj', `!${BCRYPT}`, `${BCRYPT}\n`, `{zqxj}${BCRYPT}`, '{noop}zqxj', 'a'.repeat(1e6)];
  assert.deepEqual(new Set(values.map(maskOf())), new Set(['!']));
  assert.equal(maskOf({ lengthMax: 40 })('pbkdf2_sha256$1$a$a'), '!');
  assert.equal(maskOf()(''), '');
  assert.match(misfitOf('password', { ...TEXT, lengthMax: 8 })!, /needs 20 characters/);
});

test('a hash is recognized in padded, case-insensitive and binary columns, and in a document', () => {
  const expected = maskOf()(BCRYPT);
  assert.equal(maskOf({ baseType: 'bpchar', lengthMax: 64 })(`${BCRYPT}    `), expected);
  assert.equal(maskOf({ baseType: 'citext', isCaseInsensitive: true })(IDENTITY_2), maskOf()(IDENTITY_2));
  const bytes = (text: string): string => `\\x${Buffer.from(text).toString('hex')}`;
  assert.equal(maskOf({ baseType: 'bytea' })(bytes(BCRYPT)), bytes(expected));
  const rule = { kind: 'json', paths: [{ path: ['hash'], rule: RULE }], others: 'remove' } as const;
  const masked = valueMask(rule, { ...TEXT, baseType: 'jsonb' }, 'secret')(JSON.stringify({ hash: BCRYPT }));
  assert.deepEqual(JSON.parse(masked), { hash: expected });
});

test('a rules file accepts only a password that every format can hold, and does not quote it', () => {
  const parse = (password: string) =>
    parseRules({ databases: { app: { tables: { users: { hash: { password } } } } } }).databases[0]!.tables[0]!;
  assert.deepEqual(writeRule(parse('development').columns[0]!.rule), { password: 'development' });
  for (const password of ['', 'ä'.repeat(37), 'a\0b']) {
    assert.throws(() => parse(password), /password: invalid password: use 1 to 72 bytes without control characters$/);
  }
});
