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

test('another spelling of the object store or of the location of the backups changes nothing', () => {
  const SERVER = 's3://live/prod?endpoint=http://localhost:9000';
  for (const [before, now, isSame] of [
    ['/store', 'file:///store/', true],
    ['s3://live/prod/?checksums=crc32&conditional-puts=true', 'S3://live/prod?region=eu-west-1&profile=other', true],
    ['s3://live', 's3://live/?endpoint=https://s3.eu-west-1.amazonaws.com', true],
    ['s3://live?endpoint=https://minio.example', 's3://live?endpoint=https%3A%2F%2FMinIO.example%3A443%2F', true],
    [SERVER, 's3://live/prod?path-style=true&endpoint=http://127.0.0.1:9000/', true],
    [SERVER, 's3://live/prod?endpoint=http://localhost:9001', false],
    [SERVER, 's3://live/prod', false],
    ['s3://live/prod', 's3://live/prod/copy', false],
    ['s3://live/prod', 's3://copy/prod', false],
  ] as const) {
    const settings = new Map<string, string>();
    chooseBackups({ location: before }, settings, before)!.noteBackup();
    assert.equal(chooseBackups(undefined, settings, now)!.isPaused, !isSame, now);
    assert.equal(chooseBackups({ location: now }, settings, now)!.hasBackups(), isSame, now);
  }
});

test('a platform with another object store pauses its backups until the schedule is given again', () => {
  const settings = new Map<string, string>();
  chooseBackups(DAILY, settings, '/store');
  assert(chooseBackups(undefined, settings, '/copy')!.isPaused);
  assert(!chooseBackups(DAILY, settings, '/copy')!.isPaused);
});
