/**
 * Brings the branch to one snapshot of the source. This is the only way in which schema changes and new tables arrive.
 * It reads the schema and the rows that it needs, and ends the snapshot. One transaction of the target then does this:
 *
 *   1. drop what has changed, and create or alter what rows need, including the configuration of extensions
 *   2. fill the tables that are new, rewritten or outdated
 *   3. apply the transactions that the snapshot sees, except for those that a table's copy includes
 *   4. create the remaining constraints, indexes and triggers, and set the sequences
 *   5. replace the changed configuration of extensions again, because its rows can name any object
 *
 * The first copy does steps 1 and 2 in many transactions, so that it can resume.
 */
import { isDeepStrictEqual } from 'node:util';
import { StrataError } from '../../base/errors.ts';
import type { Table } from '../../pg-tools/schema/catalog.ts';
import { describeObject, isIndex, relationKey, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { addedLabels, type Approach, isAltered, planSchema, type SchemaPlan } from '../../pg-tools/schema/plan.ts';
import { FirstCopy } from './copy/first-copy.ts';
import { LargeObjectCopies } from './copy/large-objects.ts';
import { PendingChanges } from './copy/pending-changes.ts';
import { readSizes, TableCopies } from './copy/table-copies.ts';
import { UnstreamedChanges } from './copy/unstreamed-changes.ts';
import type { ViewCopies } from './copy/view-copies.ts';
import { withAvailableCompression } from './derived/compression.ts';
import type { ConfigurationCopy } from './derived/extension-configuration.ts';
import { withBuilds } from './derived/index-builds.ts';
import { mayReferTo } from './derived/object-references.ts';
import type { Parts } from './parts.ts';
import { objectsWithClosedPolicies } from './privileges/closed-policies.ts';
import { SchemaWriter } from './schema-writer.ts';
import { SEQUENCES_AT_ONCE } from './sequences.ts';
import { type Catalog, listed } from './source/catalog.ts';
import type { Mark } from './source/history.ts';
import { type Activity, LARGE_OBJECTS, type Place } from './source/probe.ts';
import { ask, SourceBusy } from './source/sessions.ts';
import { SourceSnapshot } from './source/snapshot.ts';
import { awaitWriters } from './source/writers.ts';
import { TablesDiverged } from './stream/applier.ts';
import { streamedForm } from './stream/streamed-tables.ts';
import { DISABLED_TRIGGERS, type DisabledTrigger, followDisabledTriggers } from './target/disabled-triggers.ts';

export interface Request extends Approach {
  /** Compares the contents of the large objects. Otherwise, only those with a sign of a write are compared. */
  readonly copiesLargeObjects: boolean;
}

/** Limits the locks that a transaction of the first copy holds. */
const OBJECTS_PER_COMMIT = 200;
const FAILURES_SHOWN = 20;

export class Synchronization implements Disposable {
  readonly snapshot: SourceSnapshot;
  readonly #parts: Parts;
  readonly #request: Request;
  readonly #views: ViewCopies;
  readonly #isLoading: boolean;
  readonly #notes: string[] = [];
  #activity: Activity = {};
  #catalog!: Catalog;
  #disabledTriggers: readonly DisabledTrigger[] = [];
  #wanted: readonly SchemaObject[] = [];

  constructor(parts: Parts, request: Request, views: ViewCopies) {
    [this.#parts, this.#views] = [parts, views];
    this.#isLoading = parts.state.summary.phase === 'loading';
    // During the first copy, recreate a changed table instead of altering it, because the changes that were written
    // under its older definition have not been applied yet.
    this.#request =
      this.#isLoading && request.strategy === 'alter' ? { ...request, strategy: 'recreate changed' } : request;
    this.snapshot = new SourceSnapshot(parts.sessions, parts.probe, parts.scope);
  }

  /** Creates and copies the tables that the first copy still lacks, and then their indexes. */
  async load(): Promise<void> {
    const { state, target, sequences, backlog } = this.#parts;
    await this.#read();
    const sizes = await readSizes(
      this.snapshot.client,
      this.#wanted.filter(({ table }) => table?.hasRows),
    );
    const configuration = await this.#parts.configuration.read(this.snapshot, true);
    this.snapshot[Symbol.dispose]();
    await backlog.secure(this.snapshot.barrier);
    await this.#addLabels();
    const isInDoubt = this.#keepVersions();
    // Ranges can contain a row twice, so a table that is copied again must lose its indexes.
    const indexed = new Set(state.objects().flatMap((object) => (isIndex(object) ? object.needs : [])));
    const stale = this.#staleTables(this.#plan());
    const writer = await this.#begin(
      this.#plan(new Set(stale.flatMap(({ key, oid }) => (indexed.has(key) ? oid : [])))),
    );
    const isStale = new Set(stale);
    for (const [i, object] of this.#wanted.entries()) {
      if (!object.isPostData) await this.#addPreData(writer, object, configuration);
      if (isStale.has(object)) state.set(object);
      if (i % OBJECTS_PER_COMMIT === 0) await this.#checkpoint();
    }
    for (const all = [...this.#catalog.sequences]; all.length > 0;) {
      await this.#checkpoint();
      await sequences.write(await sequences.readAll(all.splice(0, SEQUENCES_AT_ONCE)));
    }
    await state.commit();
    await this.#parts.settings.follow();
    await new FirstCopy(this.#parts).fill(
      state.objects().filter(({ table, copy }) => table?.hasRows && !copy),
      sizes,
    );
    await target.begin();
    for (const index of this.#indexesOf(this.#wanted)) {
      await writer.add(index);
      await this.#checkpoint();
    }
    state.summarize({ phase: 'loaded', barrier: backlog.durable.lsn, ...(isInDoubt && { fingerprint: '' }) });
    await state.commit();
  }

  /** Returns false if it has only staged tables or views, or must pause. Another synchronization must then follow. */
  async run(beforeCommit: () => Promise<void>): Promise<boolean> {
    const { state, sequences, staging, applier, privileges } = this.#parts;
    const [{ phase, activity }, { diverged }] = [state.summary, this.#request];
    const unstreamed = new UnstreamedChanges(this.#parts);
    await unstreamed.advance();
    await this.#views.advance();
    const pending = await this.#read();
    await unstreamed.advance(this.snapshot.barrier);
    await pending.advance(this.snapshot.barrier);
    for (const oid of diverged) pending.outdated.add(oid);
    await this.#addLabels();
    const [plan, tables, views] = [this.#plan(), new TableCopies(this.#parts), this.#views];
    const stale = this.#staleTables(plan, pending.outdated);
    const needs = { wanted: this.#wanted, kept: plan.kept, populated: this.#catalog.populatedViews };
    if (!(await views.read(this.snapshot, { ...needs, refreshed: unstreamed.views }))) return false;
    if (!(await tables.read(this.snapshot, { wanted: this.#wanted, stale, pending }))) return false;
    this.#activity = { ...this.#activity, ...views.storages };
    const comparesContents = this.#request.copiesLargeObjects || phase !== 'following';
    const objects = new LargeObjectCopies(this.#parts, comparesContents);
    await objects.read(this.snapshot.client, unstreamed.largeObjects);
    const configuration = await this.#parts.configuration.read(this.snapshot, plan.drops.size > 0);
    this.snapshot[Symbol.dispose]();
    const values = await sequences.readAll(this.#catalog.sequences);
    const configurationValues = await sequences.readAll(configuration.sequences);
    await sequences.recall(state.summary.sequences);
    views.endScans();

    const before = state.objects().flatMap(({ table }) => table ?? []);
    if (!comparesContents) this.#activity = { ...this.#activity, [LARGE_OBJECTS]: activity[LARGE_OBJECTS]! };
    const writer = await this.#begin(plan);
    const objectNotes = await objects.write();
    const mark = await this.#write(writer, tables, before, configuration).catch(async (error: unknown) => {
      if (error instanceof TablesDiverged) await tables.discard(error.tables);
      throw error;
    });
    this.#notes.push(...(await sequences.makeLogged(this.#catalog.sequences)));
    await sequences.write(values);
    await privileges.apply();
    const written = await this.#parts.configuration.write(configuration);
    await sequences.write(new Map(written.sequences.map(({ name }) => [name, configurationValues.get(name)!])));
    state.summarize({ sequences: [...this.#catalog.sequences, ...written.sequences] });
    this.#notes.push(...written.notes);
    // A refresh must run as the view's real owner, to whom policies can apply.
    const viewNotes = await views.write(this.snapshot);
    this.#notes.push(...viewNotes);
    await this.#parts.written.dropSpareIndexes();
    await this.#parts.statistics.afterSynchronization();
    const deviations = [...viewNotes, ...objectNotes];
    state.summarize({ phase: 'following', deviations, notes: [...this.#catalog.notes, ...this.#failures()] });
    await beforeCommit();
    await applier.commit(mark);
    await staging.clear();
    return true;
  }

  [Symbol.dispose](): void {
    this.snapshot[Symbol.dispose]();
  }

  /** Creates the objects, and brings the tables to the snapshot. `before` has their previous definitions. */
  async #write(
    writer: SchemaWriter,
    tables: TableCopies,
    before: readonly Table[],
    configuration: ConfigurationCopy,
  ): Promise<Mark> {
    const { state, applier, privileges } = this.#parts;
    const { phase } = state.summary;
    for (const object of this.#wanted) if (!object.isPostData) await this.#addPreData(writer, object, configuration);
    // Index expressions run as the table's owner, which needs its privileges on new functions and schemas.
    if (phase === 'following' && this.#request.strategy !== 'recreate all') await privileges.apply(false);
    // The stream finds its rows by the keys. The other indexes can be newer than staged rows, and come later.
    const created = await tables.write();
    const keys = new Set(created.map(({ table }) => table!.key?.oid));
    const indexes = new Set(this.#indexesOf(created).filter(({ oid }) => keys.has(oid)));
    for (const index of indexes) await writer.add(index);
    applier.reset({ before, copied: new Set(tables.rows.keys()) });
    const mark = await applier.applyVisible(this.snapshot);
    await tables.verify();

    await writer.restrict(this.#wanted);
    // Until the first copy is complete, the branch cannot have children, so the work may commit in parts. That is not
    // allowed if a table was altered, because it must be verified before any commit.
    const canPause = phase === 'loaded' && !writer.altersAnything;
    for (const [i, object] of this.#wanted.entries()) {
      if (isIndex(object) && state.get(object.key) === undefined) await this.#views.writeBefore(object);
      if (object.isPostData && !indexes.has(object)) await writer.add(object);
      if (canPause && i % OBJECTS_PER_COMMIT === 0) await this.#checkpoint(mark);
    }
    await followDisabledTriggers(this.#parts.target, this.#disabledTriggers);
    await writer.verify(this.#wanted, this.#catalog.major);
    return mark;
  }

  /** Adds an object. The configuration follows the last extension, which pg_dump puts before all types and tables. */
  async #addPreData(writer: SchemaWriter, object: SchemaObject, configuration: ConfigurationCopy): Promise<void> {
    await writer.add(object);
    if (object.kind === 'EXTENSION' && object === this.#wanted.findLast(({ kind }) => kind === 'EXTENSION'))
      await this.#parts.configuration.writeEarly(configuration);
  }

  /** Takes the snapshot, and reads its schema. */
  async #read(): Promise<PendingChanges> {
    const { probe, state, spool } = this.#parts;
    await this.#parts.settings.follow(true);
    // Renaming a schema locks no table, so an open transaction can have changes under the schema's previous name.
    const [known, found] = [state.objects().flatMap(({ table }) => table ?? []), await probe.schemasOfTables()];
    const moved = movedTables(known, found);
    await awaitWriters(probe, [...moved, ...(await probe.excludedNamesakes(moved))]);
    const pending = new PendingChanges(this.#parts, moved);
    if (!this.#isLoading) await pending.advance();
    // Read the counters before the snapshot, so that they cannot include a change that the copies lack.
    this.#activity = await probe.activity();
    const taking = this.snapshot.take(this.#parts.lastCatalog, (begin) => this.#views.around(begin));
    spool.follow(taking.then(({ tables }) => tables));
    const catalog = (this.#catalog = await taking);
    if (movedTables(found, catalog.tables).length > 0) throw new SourceBusy("the source's schema is changing");
    if (catalog.unreadable.length > 0) {
      const hint = 'grant it SELECT on them and USAGE on their schemas, or exclude them';
      throw new StrataError('forbidden', `the source's role cannot read ${listed(catalog.unreadable)}: ${hint}`);
    }
    const { lastDump, privileges } = this.#parts;
    await privileges.read(this.snapshot.client, this.snapshot.fingerprint);
    const fingerprint = this.snapshot.fingerprint + privileges.dumpedRoles;
    const entries = lastDump?.fingerprint === fingerprint ? lastDump.entries : await this.snapshot.dump(catalog);
    this.#disabledTriggers = await ask(this.snapshot.client, DISABLED_TRIGGERS);
    await this.snapshot.assertSchemaUnchanged();
    this.#parts.lastDump = { fingerprint, entries };
    this.#parts.lastCatalog = { fingerprint: this.snapshot.fingerprint, catalog };
    const followed = objectsWithClosedPolicies(entries, catalog);
    const { objects, notes } = await withAvailableCompression(this.#parts.target, followed.objects);
    this.#wanted = await withBuilds(this.snapshot.client, objects);
    this.#notes.push(...followed.notes, ...notes);
    await this.#parts.settings.followWriters(this.snapshot.client);
    // Wait until the snapshot's commits are flushed. Otherwise a crash of the source could lose WAL that the branch has
    // seen, which would be mistaken for a restore from a backup.
    await probe.awaitFlush(this.snapshot.barrier);
    return pending;
  }

  /**
   * Keeps GRANT on a schema or a column from restarting the first copy. Finished tables keep the older versions, so
   * that a synchronization verifies their changes. Returns true if there is such a table.
   */
  #keepVersions(): boolean {
    const { state } = this.#parts;
    const [current, namesakes] = [this.#wanted, Map.groupBy(this.#catalog.tables, ({ ownName }) => ownName)];
    const older = current.map((object) => {
      const [{ table }, old] = [object, state.get(object.key)];
      if (!table || !old?.copy) return object;
      const { schemaVersion, columnsVersion, key } = old.table!;
      const kept = {
        ...table,
        ...(namesakes.get(table.ownName)!.length === 1 && { schemaVersion }),
        ...(hasSameColumns(old.table!, table) && { columnsVersion, key }),
      };
      return streamedForm(kept) === streamedForm(table) ? object : { ...object, table: kept };
    });
    this.#wanted = older;
    // A table that is copied again for another reason needs its current version.
    const recopied = new Set(this.#staleTables(this.#plan()));
    this.#wanted = older.map((object, i) => (recopied.has(object) ? current[i]! : object));
    return this.#wanted.some((object, i) => object !== current[i]);
  }

  /** Adds enum labels in a transaction of their own, because Postgres cannot use them before they are committed. */
  async #addLabels(): Promise<void> {
    if (this.#request.strategy !== 'alter' && !this.#isLoading) return;
    const { state, target } = this.#parts;
    for (const { key, enumType, definition, memberVersions } of this.#wanted) {
      const old = state.get(key);
      const statements = enumType && old?.enumType && old.failure === undefined && addedLabels(old.enumType, enumType);
      if (!statements || statements.length === 0) continue;
      await target.begin();
      await target.run(statements);
      const same = old.enumType.name === enumType.name && { definition };
      state.set({
        ...old,
        ...same,
        enumType: { ...old.enumType, labels: enumType.labels },
        memberVersions: { ...memberVersions, ...old.memberVersions },
      });
      await state.commit();
    }
  }

  async #checkpoint(mark?: Mark): Promise<void> {
    const { target, state, written, applier } = this.#parts;
    await written.restore();
    await (mark === undefined ? state.commit() : applier.commit(mark));
    await target.begin();
  }

  #plan(diverged = this.#request.diverged): SchemaPlan {
    return planSchema(this.#parts.state.objects(), this.#wanted, { ...this.#request, diverged }, this.#catalog.major);
  }

  async #begin(plan: SchemaPlan): Promise<SchemaWriter> {
    const { target, state, written, sequences } = this.#parts;
    const writer = new SchemaWriter(target, state, plan, this.#request.strategy, this.#disabledTriggers);
    written.reset();
    sequences.forget(
      state.summary.sequences.filter(({ oid }) => {
        const alteration = plan.kept.get(relationKey(oid));
        return alteration !== undefined && !isAltered(alteration);
      }),
    );
    await target.begin();
    await writer.remove();
    await this.#parts.privileges.createRoles();
    const { fingerprint, barrier } = this.snapshot;
    const order = this.#wanted.map(({ key }) => key);
    state.summarize({ fingerprint, barrier, order, sequences: this.#catalog.sequences, activity: this.#activity });
    return writer;
  }

  /** Returns the tables that must be copied after the plan has run. */
  #staleTables({ kept, drops }: SchemaPlan, outdated?: ReadonlySet<number>): SchemaObject[] {
    const hasLostReferences = mayReferTo(this.#wanted.filter(({ key }) => drops.get(key)));
    const stale = this.#wanted.filter(({ key, oid, table }) => {
      if (!table?.hasRows) return false;
      const { copy, table: old } = (kept.has(key) && this.#parts.state.get(key)) || {};
      if (copy === undefined || copy.outdatedAtMs !== undefined || outdated?.has(oid)) return true;
      if (hasLostReferences(table)) return true;
      // The first copy has not applied the changes since the table's copy, and could not decode them with another form.
      if (this.#isLoading && streamedForm(old!) !== streamedForm(table)) return true;
      // The relfilenode matches if the table has only gained a TOAST table.
      return copy.storage !== table.storage && copy.storage !== String(table.file);
    });
    const filtered = stale.filter(({ oid }) => this.#catalog.filtered.includes(oid)).map(({ table }) => table!.name);
    if (filtered.length === 0) return stale;
    const problem = `row-level security hides rows of ${listed(filtered)} from the source's role`;
    throw new StrataError('forbidden', `${problem}: give the role BYPASSRLS, or exclude these tables`);
  }

  /** Returns the indexes of the given tables that can be created now, so that the stream finds its rows by them. */
  #indexesOf(objects: readonly SchemaObject[]): SchemaObject[] {
    const tables = new Set(objects.flatMap(({ key, table }) => (table ? [key] : [])));
    const [wanted, early] = [new Set(this.#wanted.map(({ key }) => key)), new Set<string>()];
    const exists = (key: string): boolean =>
      !wanted.has(key) || early.has(key) || this.#parts.state.get(key) !== undefined;
    return this.#wanted.filter((object) => {
      const { key, needs, isPostData } = object;
      const isEarly = isPostData && isIndex(object) && needs.some((each) => tables.has(each)) && needs.every(exists);
      if (isEarly) early.add(key);
      return isEarly;
    });
  }

  #failures(): string[] {
    const failed = this.#parts.state.objects().filter(({ failure }) => failure !== undefined);
    const all = [
      ...failed.map((object) => `could not create ${describeObject(object)}: ${object.failure}`),
      ...this.#notes,
    ];
    const rest = all.splice(FAILURES_SHOWN).length;
    return rest === 0 ? all : [...all, `${rest} more objects are missing`];
  }
}

function hasSameColumns(...tables: [Table, Table]): boolean {
  const [before, after] = tables.map(({ file, key, columnCount, columns }) => [file, key?.oid, columnCount, columns]);
  return isDeepStrictEqual(before, after);
}

/** Returns the tables whose schema is new or may have been renamed, and those that are no longer followed. */
function movedTables(before: readonly Place[], after: readonly Place[]): number[] {
  const schemas = new Set(before.map(({ schemaVersion }) => schemaVersion));
  const versions = new Map(before.map(({ oid, schemaVersion }) => [oid, schemaVersion]));
  const remaining = new Set(after.map(({ oid }) => oid));
  return [
    ...after.filter(
      ({ oid, schemaVersion }) => !schemas.has(schemaVersion) || (versions.get(oid) ?? schemaVersion) !== schemaVersion,
    ),
    ...before.filter(({ oid }) => !remaining.has(oid)),
  ].map(({ oid }) => oid);
}
