import assert from 'node:assert/strict';
import { test } from 'node:test';
import { toCsv, toExactCsv, toTabs } from './csv.ts';

test('CSV output matches the format of Postgres COPY', () => {
  const rows = [
    ['1', 'a "b", c'],
    [null, ''],
    [String.raw`\.`, 'x\ny'],
  ];
  assert.equal(toCsv(['id', 'no,te'], rows), 'id,"no,te"\n1,"a ""b"", c"\n,""\n"\\.","x\ny"\n');
});

test('tab-separated output has one line per row', () => {
  assert.equal(
    toTabs(
      ['a', 'b'],
      [
        ['x\ty', null],
        ['1\n2', '3'],
      ],
    ),
    'a\tb\nx y\t\n1 2\t3',
  );
});

test('exported text that looks like a spreadsheet formula gets an apostrophe, also in headers', () => {
  for (const text of ['=1+1', '@SUM(A1)', '+1+1', '-1+1', '-A1', '-', ' =1', '＝1', '-Infinity']) {
    assert.equal(toCsv([text], [[text]]), `'${text}\n'${text}\n`);
    assert.equal(toTabs([text], [[text]]), `'${text}\n'${text}`);
    assert.equal(toExactCsv([text], [[text]]), `${text}\n${text}\n`);
  }
  const row = ['\t=1', '\r=1', '=A("x")', '"=1"', '-1\n=1', 'a;=1'];
  assert.equal(toCsv([], [row]), `\n"'\t=1","'\r=1","'=A(""x"")","""=1""","'-1\n=1","a;=1"\n`);
  assert.equal(toTabs([], [row]), `\n' =1\t' =1\t'=A("x")\t"""=1"""\t'-1 =1\ta;=1`);
});

test('negative numbers in exported results are not escaped as spreadsheet formulas', () => {
  const row = ['-1', '-0.50', '-1.5e-07', '-1e+100', '-$1.00'];
  assert.equal(toCsv([], [row]), `\n${row.join(',')}\n`);
  assert.equal(toTabs([], [row]), `\n${row.join('\t')}`);
});
