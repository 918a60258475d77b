/** Whole command lines for the tasks that once needed the API, against a served control plane. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ServedWorld } from '../../../test/clients/served-world.ts';
import { runCli } from '../program.ts';

async function openShop() {
  const served = await ServedWorld.open();
  const run = async (expected: number, commandLine: string): Promise<string> => {
    const lines: string[] = [];
    const print = (text: string) => void lines.push(text);
    const context = { ...served.context, print, printError: print };
    assert.equal(await runCli(commandLine.split(' '), { version: '', context }), expected, lines.join('\n'));
    return lines.join('\n');
  };
  await run(0, 'projects create shop');
  await run(0, 'branches create dev');
  return { run, [Symbol.asyncDispose]: () => served[Symbol.asyncDispose]() };
}

test('a protected branch and its project are deleted only after the command that the refusal names', async () => {
  await using shop = await openShop();
  const { run } = shop;
  assert.match(await run(0, 'branches protect --branch dev'), /is protected$/);
  assert.match(await run(1, 'branches delete dev --yes'), /strata branches unprotect/);
  const [, advice] = /"strata (.*)"/.exec(await run(1, 'projects delete shop --yes'))!;
  assert.match(await run(0, advice!), /is not protected$/);
  await run(0, 'branches delete --yes --branch dev');
});

test('the refusals for a restricted branch name the command that also removes its restriction', async () => {
  await using shop = await openShop();
  const { run } = shop;
  await run(0, 'branches restrict dev');
  for (const words of ['branches delete dev --yes', 'branches unprotect dev']) {
    assert.match(await run(1, words), /"strata branches unrestrict --unprotect"/);
  }
  const [, advice] = /"strata (.*)"/.exec(await run(1, 'projects delete shop --yes'))!;
  await run(0, `${advice} --yes`);
  await run(0, 'branches delete dev --yes');
});

test('the allowlist and its scope change independently', async () => {
  await using shop = await openShop();
  const update = (words: string, code = 0) => shop.run(code, `projects update shop ${words}`);
  assert.match(await update('--allowed-ips 127.0.0.1,203.0.113.0/24'), /127.0.0.1, 203.0.113.0\/24 \(for all/);
  assert.match(await update('--allowed-ips-for protected'), /127.0.0.1, 203.0.113.0\/24 \(for protected/);
  await update('--allowed-ips 127.0.0.1');
  assert.match(await update('--allowed-ips nowhere', 1), /"nowhere" is not an address/);
  await update('--allowed-ips=', 1);
  const { settings } = JSON.parse(await update('--retention 1d -o json')) as { settings: { allowed_ips: object } };
  assert.deepEqual(settings.allowed_ips, { ips: ['127.0.0.1'], protected_branches_only: true });
  assert.match(await update('--allowed-ips none'), /allowed addresses +all$/);
});

test('an endpoint gets its own suspend timeout', async () => {
  await using shop = await openShop();
  const { run } = shop;
  assert.match(await run(0, 'endpoints update --branch dev --suspend-timeout 60'), /suspend +after 60 s/);
  assert.match(await run(0, 'endpoints show main'), /suspend +after the platform's timeout/);
  await run(0, 'endpoints update dev --suspend-timeout -1');
  assert.match(await run(0, 'endpoints show --branch dev'), /suspend +never/);
  assert.match(await run(0, 'endpoints update dev --suspend-timeout default'), /the platform's timeout/);
  await run(2, 'endpoints update dev --suspend-timeout 0');
  await run(2, 'endpoints update --all --suspend-timeout 60');
});

test('roles reset-password gives a connection string in a project that stores no passwords', async () => {
  await using shop = await openShop();
  const { run } = shop;
  await run(0, 'projects create secret --no-store-passwords');
  const refusal = await run(1, 'connection-string --project secret');
  const advice = /with: strata (.*)/.exec(refusal)![1]!.replaceAll('"', '');
  const expected = /password +(\w+)\nconnection +postgresql:\/\/stratadb_owner:\1@/;
  assert.match(await run(0, `${advice} --project secret`), /password +\w+$/);
  assert.match(await run(0, `${advice} --database stratadb --project secret`), expected);
  assert.match(await run(0, 'roles reset-password --project secret'), expected);
  assert.match(await run(1, 'roles reset-password --database typo --project secret'), /typo/);
});

test('a command rejects two branches, and a missing value of --branch', async () => {
  await using shop = await openShop();
  for (const words of [
    'branches delete dev --branch main',
    'branches delete --branch dev --branch main',
    'branches delete --branch --yes dev',
    'connection-string --branch',
    'psql main --branch dev',
    'logs proxy --branch dev',
    'history main --branch dev',
    'endpoints update main --branch dev',
  ]) {
    await shop.run(2, words);
  }
});
