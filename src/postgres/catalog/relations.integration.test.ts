/** The model of the catalog on the oldest and on a current Postgres, read by a role without privileges. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { noOlderPostgres } from '../../../test/clients/programs.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { copyLargeObjectContents } from './large-object-contents.ts';
import { deleteLargeObjects, listLargeObjects } from './large-objects.ts';
import { pick, read, type Selection } from './query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  constraints,
  foreignKeys,
  INDEX,
  INDEX_COLUMN,
  indexColumns,
  indexes,
  related,
  RELATION,
  relations,
  SEQUENCE,
  sequences,
} from './relations.ts';
import { RICH_SCHEMA } from './rich-schema.test-data.ts';
import { readSequenceStates, setSequenceStates } from './sequence-states.ts';

const ODD = `it's "odd"`;

for (const version of [13, 18]) {
  describe(`Postgres ${version}`, { skip: version === 13 && noOlderPostgres(version) }, () => {
    let postgres: VanillaPostgres;
    let owner: Client;
    let reader: Client;

    before(async () => {
      postgres = new VanillaPostgres(version);
      await postgres.initdb();
      await postgres.start({ fsync: 'off' });
      owner = await postgres.connect();
      await owner.query(`${RICH_SCHEMA}; CREATE ROLE reader LOGIN`);
      reader = await postgres.connect('postgres', 'reader');
    });
    after(() => postgres[Symbol.asyncDispose]());

    async function of<S extends Selection>(name: string, selection: S) {
      return (await read(reader, relations(selection, { where: 'c.relname = $1' }), [name]))[0]!;
    }
    const namesOf = (oids: string) => related(oids, RELATION.name).all;
    const columnsWith = (condition: string) => columns(COLUMN.name, { where: condition }).all;
    const indexesWith = (condition: string) => indexes(INDEX.name, { where: condition }).all;

    test('a partition tree has all its levels, and each partition its own column numbers', async () => {
      const tree = {
        ...pick(RELATION, 'isPartitioned', 'isPartition', 'isHashed', 'partitionKey'),
        root: namesOf(`ARRAY[${RELATION.root}]`),
        tree: namesOf(RELATION.tree),
      };
      assert.deepEqual(await of('events', tree), {
        ...{ isPartitioned: true, isPartition: false, isHashed: false, partitionKey: ['day'], root: ['events'] },
        tree: ['events', 'events_old', 'events_new', 'events_leaf'],
      });
      assert.deepEqual(await of('events_new', tree), {
        ...{ isPartitioned: true, isPartition: true, isHashed: true, partitionKey: ['id'], root: ['events'] },
        tree: ['events_new', 'events_leaf'],
      });
      assert.deepEqual(await of('events_old', columns(COLUMN.name).all), ['note', 'day', 'id', 'added']);
      assert.deepEqual(await of('events_old', RELATION.primaryKey), ['id', 'day']);
      const added = columns(pick(COLUMN, 'missing', 'missingInPartitions'), { where: `${COLUMN.name} = 'added'` });
      assert.deepEqual(await of('events', added.first), { missing: null, missingInPartitions: '7' });
    });

    test('an inheriting table has its parents in order, and is in no partition tree', async () => {
      const [father, mother] = [await of('father', RELATION.oid), await of('mother', RELATION.oid)];
      assert.deepEqual(await of('child', pick(RELATION, 'parents', 'root')), { parents: [father, mother], root: null });
      assert.deepEqual(await of('mother', namesOf(RELATION.children)), ['child']);
      assert.deepEqual(await of('mother', namesOf(RELATION.tree)), ['mother']);
      assert.deepEqual(await of('child', columnsWith(COLUMN.isInherited)), ['b', 'a']);
      assert.deepEqual(await of('child', columnsWith(COLUMN.isLocal)), ['a', 'own']);
      assert.deepEqual(await of('child', constraints(CONSTRAINT.definition, { where: CONSTRAINT.isInherited }).all), [
        'CHECK ((b > 0))',
      ]);
    });

    test('a dropped column is left out, and keeps its number', async () => {
      assert.deepEqual(await of('plain', columns(COLUMN.number).all), [1, 3, 4, 5, 6, 7, 8, 9]);
      assert.equal(await of('plain', RELATION.lastNumber), 9);
      assert.deepEqual(await of('empty', { all: columns(COLUMN).all, key: RELATION.primaryKey }), { all: [], key: [] });
    });

    test('a column has its identity, expression, domain, collation and missing value', async () => {
      const all = await of('plain', columns(COLUMN).all);
      const [id, code, label, n, twice, , tags, area] = all;
      const sequence = (name: string) => of(name, RELATION.oid);
      assert.partialDeepStrictEqual(id, { isAlwaysIdentity: true, isGenerated: false, canHoldNull: false });
      assert.deepEqual([id!.sequences, n!.sequences], [[await sequence('plain_id_seq')], [await sequence('falling')]]);
      assert.partialDeepStrictEqual(code, {
        ...{ type: 'shorter', bareType: 'character varying', collation: null, expression: null },
        typeDefault: `'none'::character varying`,
      });
      assert.partialDeepStrictEqual(label, { collation: '"C"', isDeterministic: true, isNotNull: true });
      assert.partialDeepStrictEqual(twice, { isGenerated: true, isVirtual: false, expression: '(n * 2)' });
      assert.deepEqual([twice!.inputs, n!.inputs], [['n'], []]);
      assert.deepEqual([n!.missing, tags!.missing, area!.missing], [null, '{a,"b c"}', '(1,1),(0,0)']);
    });

    test('a key has no INCLUDE columns, and is neither partial, deferrable nor on an expression', async () => {
      const keys = indexes(
        { name: INDEX.name, columns: indexColumns(COLUMN.name).all, equals: indexColumns(INDEX_COLUMN.equals).all },
        { where: INDEX.isKey },
      );
      const equals = 'OPERATOR(pg_catalog.=)';
      assert.deepEqual(await of('plain', keys.all), [
        { name: 'plain_key', columns: ['label', 'id'], equals: [equals, equals] },
        { name: 'plain_pattern', columns: ['label'], equals: [equals] },
      ]);
      assert.deepEqual(await of('plain', indexesWith(INDEX.isPartial)), ['plain_partial']);
      assert.deepEqual(await of('plain', indexesWith(INDEX.isDeferrable)), ['plain_later']);
      assert.deepEqual(await of('plain', indexesWith(INDEX.isReplicaIdentity)), ['plain_pattern']);
      const used = { key: indexColumns(COLUMN.name).all, used: INDEX.usedColumns };
      assert.deepEqual(await of('plain', indexes(used, { where: INDEX.hasExpression }).all), [
        { key: ['id'], used: ['id', 'label'] },
      ]);
      assert.deepEqual(await of('plain', indexes(indexColumns(INDEX_COLUMN).all, { where: INDEX.isExclusion }).first), [
        { equals: null, isDeterministic: true, excludesEqual: false },
      ]);
      assert.deepEqual(await of('child', { key: RELATION.primaryKey, keys: keys.all }), { key: ['own'], keys: [] });
    });

    test('a foreign key to a partitioned table appears once, with its columns in order', async () => {
      const keys = foreignKeys(pick(CONSTRAINT, 'name', 'columns', 'target', 'targetColumns', 'cascades')).all;
      assert.deepEqual(await of(ODD, { ...pick(RELATION, 'qualifiedName', 'isUnlogged'), keys }), {
        qualifiedName: `"Odd.schema"."it's ""odd"""`,
        isUnlogged: true,
        keys: [
          {
            ...{ name: 'to events', columns: ['item', 'Ünï, {code}'], targetColumns: ['day', 'id'], cascades: true },
            target: await of('events', RELATION.oid),
          },
        ],
      });
    });

    test('a sequence has exact limits, and the columns that it fills', async () => {
      const query = sequences(pick(SEQUENCE, 'min', 'isAscending', 'columns'), { limit: 2 });
      assert.deepEqual(await read(reader, query), [
        { min: '1', isAscending: true, columns: [{ table: await of('child', RELATION.oid), name: 'own' }] },
        {
          min: '-9000000000000000001',
          isAscending: false,
          columns: [{ table: await of('plain', RELATION.oid), name: 'n' }],
        },
      ]);
    });

    test('sequences are read as they were set, with all their digits', async () => {
      const states = new Map([
        ['falling', { lastValue: '-9000000000000000001', isCalled: true }],
        ['public.child_own_seq', { lastValue: '5', isCalled: false }],
      ]);
      await setSequenceStates(owner, [...states]);
      assert.deepEqual(await readSequenceStates(owner, [...states.keys()]), states);
    });

    test('a deleted large object leaves no contents, comment or dependency on a role', async () => {
      await owner.query(`CREATE ROLE keeper; SELECT lo_from_bytea(1, 'a'), lo_from_bytea(2, 'b');
        ALTER LARGE OBJECT 1 OWNER TO keeper; COMMENT ON LARGE OBJECT 1 IS 'first'`);
      assert.deepEqual(await listLargeObjects(reader, [2, 3]), [2]);
      await deleteLargeObjects(owner, [1, 3]);
      assert.deepEqual(await listLargeObjects(reader), [2]);
      await owner.query('DROP ROLE keeper; SELECT lo_create(1)');
      const { rows } = await owner.query(`SELECT length(lo_get(1)), obj_description(1, 'pg_largeobject') AS comment`);
      assert.deepEqual(rows, [{ length: 0, comment: null }]);
    });

    test('the contents of large objects are copied with their holes, into new and existing objects', async () => {
      await owner.query('CREATE DATABASE copies');
      const target = await postgres.connect('copies');
      const pages = `SELECT count(*), sum(hashtext(concat_ws(' ', loid, pageno, data))) FROM pg_largeobject
        WHERE loid IN (11, 12)`;
      await owner.query('BEGIN ISOLATION LEVEL REPEATABLE READ');
      for (const change of [
        `SELECT lo_from_bytea(11, repeat('abc', 400000)::bytea), lo_create(12), lo_put(12, 1e12::int8, 'end')`,
        `SELECT lo_truncate(lo_open(11, x'20000'::int), 5000), lo_put(12, 1e6::int8, 'middle')`,
      ]) {
        await owner.query(change);
        await copyLargeObjectContents([11, 12], owner, target);
        assert.deepEqual((await target.query(pages)).rows, (await owner.query(pages)).rows);
      }
      await owner.query('ROLLBACK');
    });

    test("a query sees its transaction's snapshot, and names and keys need no lock on the table", async () => {
      const shape = { columns: columns(pick(COLUMN, 'name', 'type')).all, key: RELATION.primaryKey };
      await owner.query('CREATE TABLE changing (a int PRIMARY KEY)');
      await reader.query(`BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL lock_timeout = '1min'; SELECT`);
      await owner.query('ALTER TABLE changing ADD b int');
      await owner.query('BEGIN; LOCK changing');
      const found = await of('changing', shape);
      for (const client of [owner, reader]) await client.query('ROLLBACK');
      assert.deepEqual(found, { columns: [{ name: 'a', type: 'integer' }], key: ['a'] });
    });
  });
}
