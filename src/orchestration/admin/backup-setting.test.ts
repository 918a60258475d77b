import assert from 'node:assert/strict';
import { test } from 'node:test';
import { chooseBackups } from './backup-setting.ts';

const DAILY = { location: '/backups', intervalMs: 86_400_000, keptCount: 30 };

test('a schedule is remembered until it is replaced', () => {
  const settings = new Map<string, string>();
  assert.equal(chooseBackups(undefined, settings, '/store'), undefined);
  chooseBackups(DAILY, settings, '/store')!.noteBackup();
  assert.partialDeepStrictEqual(chooseBackups(undefined, settings, '/store'), { ...DAILY, isPaused: false });
  assert(chooseBackups(DAILY, settings, '/store')!.hasBackups());
  assert(!chooseBackups({ ...DAILY, location: '/other' }, settings, '/store')!.hasBackups());
  for (const given of [{ ...DAILY, location: 'none' }, undefined]) {
    assert.equal(chooseBackups(given, settings, '/store'), undefined);
  }
});

test('an omitted value stays as it was, so that resuming the backups deletes none', () => {
  const settings = new Map<string, string>();
  assert.equal(chooseBackups({ location: '/backups' }, settings, '/store')!.keptCount, 7);
  const hourly = { ...DAILY, intervalMs: 3_600_000 };
  chooseBackups(hourly, settings, '/store');
  chooseBackups({ location: 'none' }, settings, '/store');
  assert.partialDeepStrictEqual(chooseBackups({ location: '/backups' }, settings, '/copy'), hourly);
});

test('a platform with another object store pauses its backups until the schedule is given again', () => {
  const settings = new Map<string, string>();
  chooseBackups(DAILY, settings, '/store');
  assert(chooseBackups(undefined, settings, '/copy')!.isPaused);
  assert(!chooseBackups(DAILY, settings, '/copy')!.isPaused);
});
