import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type PasswordAttempt, PasswordGuard } from './password-guard.ts';

const ATTEMPT: PasswordAttempt = {
  endpointId: 'ep-one',
  serverAddress: '127.0.0.1',
  clientAddress: '203.0.113.5',
  user: 'alice',
};
const { signal } = new AbortController();

/** A PasswordGuard with a fake clock, which advances only during waits or when the test moves it. */
class Guarded {
  nowMs = 1e12;
  readonly guard = new PasswordGuard({
    now: () => this.nowMs,
    sleep: async (durationMs) => void (this.nowMs += durationMs),
  });

  /** Returns how long the client waited, in milliseconds, or undefined if it was rejected. */
  async try(isWrong: boolean, more: Partial<PasswordAttempt> = {}): Promise<number | undefined> {
    const beganMs = this.nowMs;
    const tried = await this.guard.admit({ ...ATTEMPT, ...more }, signal).catch(() => undefined);
    tried?.(isWrong);
    return tried && this.nowMs - beganMs;
  }
}

test('wrong passwords are limited to one a second per role, address and endpoint', async () => {
  const guarded = new Guarded();
  for (let count = 0; count < 30; count++) assert.equal(await guarded.try(true), 0);
  const beganMs = guarded.nowMs;
  for (let count = 0; count < 1000; count++) await guarded.try(true);
  assert(guarded.nowMs - beganMs >= 998_000, `${guarded.nowMs - beganMs} ms for a thousand`);
  for (const other of [{ user: 'bob' }, { clientAddress: '203.0.113.6' }, { endpointId: 'ep-two' }]) {
    assert.equal(await guarded.try(false, other), 0);
  }
});

test('many wrong passwords block logins for a minute, and correct passwords are not counted', async () => {
  const guarded = new Guarded();
  const flood = await Promise.all(Array.from({ length: 500 }, () => guarded.guard.admit(ATTEMPT, signal)));
  for (const tried of flood) tried(true);
  await assert.rejects(guarded.guard.admit(ATTEMPT, signal), {
    code: 'unauthorized',
    message: 'too many failed password attempts for role "alice" from 203.0.113.5: try again in 60 s',
  });
  guarded.nowMs += 50_000;
  for (let count = 0; count < 100; count++) assert.notEqual(await guarded.try(false), undefined);
  assert.equal(await guarded.try(false), 0);
});

test('the password rate limit treats IPv6 addresses in the same /64 as one client', async () => {
  const guarded = new Guarded();
  for (let count = 1; count < 40; count++) await guarded.try(true, { clientAddress: `2001:db8::${count}:1` });
  assert.notEqual(await guarded.try(true, { clientAddress: '2001:db8:0:0:9::1' }), 0);
  assert.equal(await guarded.try(true, { clientAddress: '2001:db8:0:1::1' }), 0);
});
