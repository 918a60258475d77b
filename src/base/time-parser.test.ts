import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatWithOffset, formatWrittenTime, type Reader, readTime } from './time-parser.ts';

const BERLIN = { name: 'Europe/Berlin' };
/** The tests' current time: a Friday afternoon in Berlin. */
const reader = at('2026-12-18T15:30:20.5Z');

function at(now: string, zone = BERLIN): Reader {
  return { nowUs: Date.parse(now) * 1000, zone };
}

function reads(forms: Readonly<Record<string, string>>, by = reader): void {
  for (const [text, expected] of Object.entries(forms)) {
    const time = readTime(text, by);
    assert.equal(formatWrittenTime(time), expected, text);
    assert.equal(readTime(formatWrittenTime(time)).timeUs, time.timeUs, `what is shown for ${text} can be pasted`);
  }
}

function refuses(text: string, words: readonly string[], by = reader): void {
  assert.throws(
    () => readTime(text, by),
    (error: Error & { code?: string }) => {
      assert.equal(error.code, 'bad-request', text);
      for (const word of [JSON.stringify(text), ...words]) assert(error.message.includes(word), error.message);
      return true;
    },
  );
}

test("readTime parses common formats, in the user's zone if the text names none", () => {
  reads({
    now: '2026-12-18 16:30:20.5+01:00 (Europe/Berlin)',
    'yesterday 14:00': '2026-12-17 14:00:00+01:00 (Europe/Berlin)',
    '  YESTERDAY   at 2pm ': '2026-12-17 14:00:00+01:00 (Europe/Berlin)',
    'tomorrow 09:00': '2026-12-19 09:00:00+01:00 (Europe/Berlin)',
    '2026-12-18': '2026-12-18 00:00:00+01:00 (Europe/Berlin)',
    '2026/12/18 00:10': '2026-12-18 00:10:00+01:00 (Europe/Berlin)',
    '18.12.2026 14:00': '2026-12-18 14:00:00+01:00 (Europe/Berlin)',
    '12/18/2026, 2:00:00\u202fPM': '2026-12-18 14:00:00+01:00 (Europe/Berlin)',
    'December 18th, 2026': '2026-12-18 00:00:00+01:00 (Europe/Berlin)',
    '18 Dec 2026 12am': '2026-12-18 00:00:00+01:00 (Europe/Berlin)',
    '“2026-12-18\u00a014:00”': '2026-12-18 14:00:00+01:00 (Europe/Berlin)',
    '2026-12-18 00:10 UTC': '2026-12-18 00:10:00+00:00 (UTC)',
    '2026-12-18 14:00 america/new_york': '2026-12-18 14:00:00-05:00 (America/New_York)',
    '2026-07-18 14:00 CET': '2026-07-18 14:00:00+01:00 (CET)',
    '2026-12-18 24:00': '2026-12-19 00:00:00+01:00 (Europe/Berlin)',
  });
});

test('relative times count hours exactly, and days by the calendar', () => {
  reads({
    '10m ago': '2026-12-18 16:20:20.5+01:00 (Europe/Berlin)',
    'half an hour ago': '2026-12-18 16:00:20.5+01:00 (Europe/Berlin)',
    'an hour ago': '2026-12-18 15:30:20.5+01:00 (Europe/Berlin)',
    '1 hour and 30 minutes ago': '2026-12-18 15:00:20.5+01:00 (Europe/Berlin)',
    '1h30m ago': '2026-12-18 15:00:20.5+01:00 (Europe/Berlin)',
    '1.5 hours ago': '2026-12-18 15:00:20.5+01:00 (Europe/Berlin)',
    'two days ago': '2026-12-16 16:30:20.5+01:00 (Europe/Berlin)',
    '2 days ago at 14:00': '2026-12-16 14:00:00+01:00 (Europe/Berlin)',
    'a week ago': '2026-12-11 16:30:20.5+01:00 (Europe/Berlin)',
  });
  const afterChange = at('2026-03-29T12:00:00Z');
  reads({ '1 day ago': '2026-03-28 14:00:00+01:00 (Europe/Berlin)' }, afterChange);
  reads({ '24 hours ago': '2026-03-28 13:00:00+01:00 (Europe/Berlin)' }, afterChange);
});

test('a time without a full date means its most recent occurrence', () => {
  reads({
    '14:00': '2026-12-18 14:00:00+01:00 (Europe/Berlin)',
    '23:50': '2026-12-17 23:50:00+01:00 (Europe/Berlin)',
    'friday 14:00': '2026-12-18 14:00:00+01:00 (Europe/Berlin)',
    'Fri 20:00': '2026-12-11 20:00:00+01:00 (Europe/Berlin)',
    'Dec 18 14:00:33': '2026-12-18 14:00:33+01:00 (Europe/Berlin)',
    'Dec 31 23:00': '2025-12-31 23:00:00+01:00 (Europe/Berlin)',
  });
});

test("timestamp formats of common programs parse exactly, whatever the user's time zone", () => {
  const printed = {
    '2026-12-18T00:10:33.123456789Z': '2026-12-18 00:10:33.123456+00:00 (UTC)',
    '2026-12-18 00:10:33.123456+00': '2026-12-18 00:10:33.123456+00:00',
    '2026-12-18 00:10:33.123 UTC': '2026-12-18 00:10:33.123+00:00 (UTC)',
    '2026-12-18 00:10 -0330': '2026-12-18 00:10:00-03:30',
    '20261218T001033Z': '2026-12-18 00:10:33+00:00 (UTC)',
    'Fri Dec 18 2026 14:00:00 GMT+0100 (Central European Standard Time)': '2026-12-18 14:00:00+01:00',
    'Fri, 18 Dec 2026 13:00:00 GMT': '2026-12-18 13:00:00+00:00 (UTC)',
    'Fri Dec 18 14:00:00 CET 2026': '2026-12-18 14:00:00+01:00 (CET)',
    '18/Dec/2026:14:00:00 +0100': '2026-12-18 14:00:00+01:00',
    '2026-12-18T14:00:00+01:00[Europe/Berlin]': '2026-12-18 14:00:00+01:00',
  };
  reads(printed);
  for (const text of Object.keys(printed)) assert.equal(readTime(text).timeUs, readTime(text, reader).timeUs, text);
  for (const text of ['1797552633.123456', '1797552633123456', '1797552633123456789']) {
    assert.equal(readTime(text).timeUs, 1_797_552_633_123_456, text);
  }
  assert.equal(readTime('1797552633').timeUs, 1_797_552_633_000_000);
  assert.equal(readTime('1797552633123').timeUs, 1_797_552_633_123_000);
  assert.equal(readTime('1970-01-01T00:00:00.1234567z').timeUs, 123_456);
  assert.equal(readTime('2028-02-29T00:30:00+02:00').timeUs, Date.UTC(2028, 1, 28, 22, 30) * 1000);
  assert.equal(formatWithOffset({ timeUs: -1, zone: BERLIN }), '1970-01-01 00:59:59.999999+01:00');
});

test('an ambiguous time is rejected, and the error lists both meanings', () => {
  refuses('01/02/2026', ['2026-01-02 00:00:00+01:00', '2026-02-01 00:00:00+01:00']);
  reads({ '03/03/2026': '2026-03-03 00:00:00+01:00 (Europe/Berlin)' });
  reads({ 'Sun 01/02/2026': '2026-02-01 00:00:00+01:00 (Europe/Berlin)' });
  refuses('yesterday', ['2026-12-17 00:00:00+01:00', '2026-12-17 16:30:20.5+01:00']);
  refuses('yesterday midnight', ['2026-12-17 00:00:00+01:00', '2026-12-18 00:00:00+01:00']);
  refuses('monday', ['2026-12-14 00:00:00+01:00', '2026-12-14 16:30:20.5+01:00']);
  refuses('2026-12-18 14:00 IST', ['+05:30 (India)', '+02:00 (Israel)']);
  refuses('2026-12-18 14:00 CST', ['-06:00 (North America)', '+08:00 (China)']);
  refuses('2026-12-18 14:00 UTC+1', ['14:00:00+01:00', '14:00:00-01:00']);
  // A local time is ambiguous if daylight saving repeats it (October) or skips it (March), so it is rejected unless the
  // text names the offset or its abbreviation.
  refuses('2026-10-25 02:30', ['2026-10-25 02:30:00+02:00', '2026-10-25 02:30:00+01:00']);
  reads({ '2026-10-25 02:30 CEST': '2026-10-25 02:30:00+02:00 (CEST)' });
  refuses('2026-03-29 02:30', ['2026-03-29 01:30:00+01:00', '2026-03-29 03:30:00+02:00']);
  // At this time, it is still Friday in UTC but already Saturday in Berlin, the user's zone. "Yesterday" is therefore
  // ambiguous.
  const late = at('2026-12-18T23:30:00Z');
  refuses('yesterday 14:00 UTC', ['2026-12-17 14:00:00+00:00', '2026-12-18 14:00:00+00:00'], late);
});

test('an invalid time, or one with extra words, is rejected with example formats', () => {
  for (const text of [
    ...['', 'soon', '10m', '1 month ago', '-10m', '123456', '2026', '2026-12', '12/18', '13pm', '14:60'],
    ...[
      '2026-12-18 25:00',
      '2026-12-18 14',
      '2026-12-18-05',
      '2026-12-18 14:00+24:00',
      '2026-12-18 14:00 Nowhere/City',
    ],
    ...[
      '2026-12-18 2026',
      '2026-12-18 14:00 15:00',
      'now thursday',
      '10m ago 14:00',
      'yesterdayz',
      '18 marz 2026 14:00',
    ],
  ]) {
    refuses(text, ['yesterday 14:00']);
  }
  for (const text of ['2026-02-30', '2026-13-01', 'Sat 2026-12-18', 'Thu Dec 18 14:00'])
    refuses(text, ['not a valid date']);
  assert.throws(() => readTime(`${'1s'.repeat(100_000)} ago`, reader), { code: 'bad-request' });
});

test('without a current time and default zone, readTime rejects times that depend on them', () => {
  for (const text of ['now', '10m ago', 'yesterday 14:00', '14:00 UTC', 'Dec 18 14:00 UTC', '2026-12-18T12:00:00']) {
    assert.throws(() => readTime(text), /" is not a time with a zone such as 2026-01-31T12:00:00.123456Z/, text);
  }
});
