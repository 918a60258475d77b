import assert from 'node:assert/strict';
import { test } from 'node:test';
import { looksLikeConnectionString, readConnectionString } from './connection-string.ts';

const SHOP = { host: 'db.example.com', port: '5433', user: 'me', password: 'secret', dbname: 'shop' };
const { password: _, ...WITHOUT_PASSWORD } = SHOP;

function reads(text: string, expected: Record<string, string>): void {
  assert.deepEqual(readConnectionString(text), expected, text);
}

function refuses(text: string, message: RegExp, secret = 'secret'): void {
  assert.throws(
    () => readConnectionString(text),
    (error: Error) => {
      assert.match(error.message, message, text);
      assert.ok(!error.message.includes(secret), error.message);
      return true;
    },
  );
}

test('connection URLs are parsed as libpq parses them', () => {
  reads('postgresql://me:secret@db.example.com:5433/shop', SHOP);
  reads('postgres://me:secret@db.example.com:5433/shop?', SHOP);
  reads('postgresql://', {});
  reads('postgresql:///shop', { dbname: 'shop' });
  reads('postgresql://db.example.com', { host: 'db.example.com' });
  reads('postgresql://me@', { user: 'me' });
  reads('postgresql://me@/shop?host=/var/run/postgresql', { user: 'me', dbname: 'shop', host: '/var/run/postgresql' });
  reads('postgresql://%2Fvar%2Frun%2Fpostgresql/shop', { host: '/var/run/postgresql', dbname: 'shop' });
  reads('postgresql://[2001:db8::1]:5433/shop', { host: '2001:db8::1', port: '5433', dbname: 'shop' });
  reads('postgresql://one:1,two,[::1]:3/shop', { host: 'one,two,::1', port: '1,,3', dbname: 'shop' });
  reads('postgresql:///shop?user=me&password=a%26b%3D&options=-c%20geqo%3Doff&service=x', {
    ...{ dbname: 'shop', user: 'me', password: 'a&b=', options: '-c geqo=off', service: 'x' },
  });
  reads('postgresql://me@h/d?options=endpoint%3Dep-x&sslmode=verify-full&sslrootcert=system&channel_binding=require', {
    ...{ host: 'h', user: 'me', dbname: 'd', options: 'endpoint=ep-x', sslmode: 'verify-full', sslrootcert: 'system' },
    channel_binding: 'require',
  });
  reads('postgresql://host/db?user=me@example.com', { host: 'host', dbname: 'db', user: 'me@example.com' });
});

test('a password in a URL may contain unencoded special characters', () => {
  for (const password of [
    'p@ss',
    'a:b',
    'a/b',
    'a#b',
    'a?b',
    '100%',
    'a&b=c',
    '@:/#?%&',
    'a@b:5432/c',
    '1234/5',
    'p@ss/word',
    'ü ß',
  ]) {
    reads(`postgresql://me:${password}@db.example.com:5433/shop`, { ...SHOP, password });
    reads(`postgresql://me:${encodeURIComponent(password)}@db.example.com:5433/shop`, { ...SHOP, password });
  }
  reads('postgresql://me@server:se@cret@server.postgres.database.azure.com/shop', {
    ...{ host: 'server.postgres.database.azure.com', user: 'me@server', password: 'se@cret', dbname: 'shop' },
  });
  refuses('postgresql://me:secret%zz%40@host/db', /the password .* is ambiguous/);
  refuses('postgresql://me:sec@ret%41secret@host/db', /the password .* is ambiguous/);
});

test('the connection strings of other drivers are mapped to libpq parameters', () => {
  reads(
    'jdbc:postgresql://db.example.com:5433/shop?user=me&password=secret&ssl=true&socketTimeout=30&tcpKeepAlive=true',
    {
      ...SHOP,
      sslmode: 'require',
    },
  );
  reads('jdbc:postgresql:shop', { dbname: 'shop' });
  reads('jdbc:aws-wrapper:postgresql://h/shop?targetServerType=primary', {
    ...{ host: 'h', dbname: 'shop', target_session_attrs: 'primary' },
  });
  reads('postgresql+psycopg2://me:secret@db.example.com:5433/shop', SHOP);
  reads('postgres+asyncpg://me:secret@db.example.com:5433/shop?ssl=verify-full', { ...SHOP, sslmode: 'verify-full' });
  reads('postgis://me:secret@db.example.com:5433/shop', SHOP);
  reads('postgresql://me:secret@db.example.com:5433/shop?sslmode=no-verify', { ...SHOP, sslmode: 'require' });
  reads(
    'Host=db.example.com;Port=5433;Username=me;Password="secret;x";Database=shop;SSL Mode=VerifyFull;Pooling=true;',
    {
      ...SHOP,
      ...{ password: 'secret;x', sslmode: 'verify-full' },
    },
  );
  reads('postgresql://me:secret@db.example.com:5433/shop?schema=sales&connection_limit=5&sslaccept=strict', {
    ...{ ...SHOP, sslmode: 'verify-full', sslrootcert: 'system' },
  });
});

test('keyword/value strings are parsed as libpq parses them', () => {
  reads('host=db.example.com port=5433 user=me password=secret dbname=shop', SHOP);
  reads("  host = db.example.com  port=5433 user='me'\npassword = 'se\\'c\\\\ret' dbname=shop ", {
    ...SHOP,
    password: "se'c\\ret",
  });
  reads("host=/tmp dbname='my shop' password=''", { host: '/tmp', dbname: 'my shop', password: '' });
  reads('host=h password=a\\ b TimeZone=Asia/Shanghai', { host: 'h', password: 'a b' });
  reads('service=shop', { service: 'shop' });
  refuses('host=h password=my secret', /expected name=value after the value of password/);
  refuses("host=h password='my secret", /invalid connection string/);
});

test('a connection string is extracted from a pasted line with quotes or an assignment', () => {
  const url = 'postgresql://me:secret@db.example.com:5433/shop';
  for (const line of [
    ...[` ${url}\r\n`, `"${url}"`, `'${url}'`, `“${url}”`, `‘${url}’`, `<${url}>`, `\`${url}\``, `\u{feff}${url}`],
    ...[
      `DATABASE_URL=${url}`,
      `DATABASE_URL="${url}"`,
      `export DATABASE_URL='${url}';`,
      `$env:DATABASE_URL = "${url}"`,
    ],
    ...[
      `"DATABASE_URL": "${url}",`,
      `url: ${url}`,
      `spring.datasource.url=${url}`,
      'postgresql://me:secret@db.exam\n  ple.com:5433/shop',
    ],
    ...[`psql '${url}'`, `psql “${url}”`, `$ psql "${url}" -c 'SELECT 1'`, `psql ${url}`, `pg_dump -Fc -d ${url} > x`],
    ...[
      'psql "host=db.example.com port=5433 user=me password=secret dbname=shop"',
      `DSN="host=db.example.com port=5433 user=me password=secret dbname=shop"`,
    ],
    ...[
      'PGPASSWORD=secret psql -h db.example.com -p 5433 -U me shop',
      'PGPASSWORD=secret psql --host=db.example.com -p5433 -X shop me',
    ],
  ]) {
    reads(line, SHOP);
    assert.ok(looksLikeConnectionString(line), line);
  }
  reads('psql -h db.example.com -p 5433 -U me shop', WITHOUT_PASSWORD);
  reads('psql -d shop -h db.example.com -p 5433 -U me -At -f x.sql', WITHOUT_PASSWORD);
});

test('an invalid connection string gives an error that names the part and shows no secret', () => {
  refuses('nonsense', /invalid connection string: expected postgresql:/);
  refuses('mysql://me:secret@host/db', /must begin with postgresql:\/\/, not mysql:\/\//);
  refuses('jdbc:mysql://host/db?password=secret', /not jdbc:mysql:/);
  refuses('postgresql://me:secret@host/db?sslmode=maybe', /sslmode must be one of/);
  refuses('postgresql://host/db?flavour=x', /the unrecognized parameter "flavour"/);
  refuses('postgresql://me:secret@host/db?flavour=x@y', /an unrecognized parameter:/);
  refuses('postgresql://host/db?password=my&secret', /expected name=value after password/);
  refuses('postgresql://me:secret@2001:db8::1/db', /must be in brackets: \[2001:db8::1\]/);
  refuses('postgresql://me:secret@host:port/db', /the host or port is malformed/);
  refuses('postgresql://me:[YOUR-PASSWORD]@host/db', /is a placeholder/);
  refuses(
    'postgresql://host/db?sslidentity=me.p12',
    /sslidentity .* is not supported: extract the certificate and key/,
  );
  refuses("psql 'postgresql://me:secret@host", /unterminated quote/);
});

test('file names are not mistaken for connection strings', () => {
  for (const name of [
    './shop.sql',
    'shop.dump',
    '/tmp/a=b.sql',
    '~/x',
    'file:///tmp/x',
    'C:\\x.sql',
    'nonsense',
    '-',
  ]) {
    assert.ok(!looksLikeConnectionString(name), name);
  }
});
