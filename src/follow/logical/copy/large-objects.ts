/** Compares and copies the large objects that the source's role can read, with their OIDs. The stream lacks them. */
import type { Client } from 'pg';
import { LARGE_OBJECT_DEVIATIONS } from '../../../api/follow/source-state.ts';
import { deleteLargeObjects, listLargeObjects } from '../../../postgres/catalog/large-objects.ts';
import type { Parts } from '../parts.ts';
import { ask } from '../source/sessions.ts';
import type { TargetSession } from '../target/session.ts';
import {
  CHUNK_BYTES,
  digestsQuery,
  type ObjectsVersion,
  READABLE,
  readObjectsVersion,
  writtenSince,
} from './large-object-watch.ts';
import { Portion } from '../../../pg-tools/table-ranges.ts';

const OBJECTS_AT_ONCE = 32;
const DIGESTS_AT_ONCE_MAX = 2_000;
const [INV_WRITE, INV_READ, SEEK_END] = [0x20000, 0x40000, 2];
const HEAD_BYTES = 64 * 1024;
/** The limits for reading from a synchronization's own snapshot. Comparing may take half of the time. */
const [SNAPSHOT_MS_MAX, SNAPSHOT_BYTES_MAX] = [2_000, 64 * 1024 * 1024];

const PUT = 'SELECT lo_put($1, $2, $3)';
const DIGESTS = digestsQuery('oid = ANY ($1)');
/** Covers only the size and the beginning, so that updating a row never makes the source read a huge object. */
const HEAD_DIGESTS = `SELECT oid, concat(encode(sha256(lo_get(oid, 0, ${HEAD_BYTES})), 'hex'),
    (SELECT lo_lseek64(fd, 0, ${SEEK_END}) + lo_close(fd) FROM lo_open(oid, ${INV_READ}) AS fd)) AS digest
  ${READABLE} AND oid = ANY ($1)`;

type Digest = { oid: number; digest: string };

/** Returns those of the objects whose size or beginning differs. The target must have no open transaction. */
export async function findWrittenObjects(source: Client, target: TargetSession, oids: number[]): Promise<number[]> {
  return oids.length === 0 ? [] : reading(target, () => differing(source, target, HEAD_DIGESTS, oids));
}

/** The large objects of one synchronization. What its snapshot cannot deliver quickly comes from later snapshots. */
export class LargeObjectCopies {
  readonly #parts: Parts;
  readonly #comparesContents: boolean;
  /** The objects that the target lacks or has with other contents, with their chunks if those have been read. */
  readonly #changed = new Map<number, Buffer[] | undefined>();
  readonly #portion = new Portion(OBJECTS_AT_ONCE, DIGESTS_AT_ONCE_MAX);
  #uncompared: number[] = [];
  #deleted: number[] = [];
  #version!: ObjectsVersion;

  constructor(parts: Parts, comparesContents: boolean) {
    [this.#parts, this.#comparesContents] = [parts, comparesContents];
  }

  /** The target must have no open transaction. */
  async areSame(): Promise<boolean> {
    this.#uncompared = await this.#list(this.#parts.probe.client);
    await reading(this.#parts.target, () => this.#compareRest());
    return this.#changed.size + this.#deleted.length === 0;
  }

  /** `referenced` has the objects of changed rows. The target must have no open transaction. */
  async read(snapshot: Client, referenced: ReadonlySet<number>): Promise<void> {
    const [{ target, state }, deadlineMs] = [this.#parts, performance.now() + SNAPSHOT_MS_MAX];
    const { method, text } = (this.#version = await readObjectsVersion(snapshot));
    if (method === 'unwatched') this.#add(await findWrittenObjects(snapshot, target, [...referenced]));
    const kept = await this.#list(snapshot);
    if (this.#comparesContents) {
      this.#uncompared = kept;
    } else if (method !== 'unwatched' && text !== state.summary.largeObjects) {
      const written = await writtenSince(snapshot, this.#version, state.summary.largeObjectsSeen);
      this.#uncompared = written?.filter((oid) => !this.#changed.has(oid)) ?? kept;
    }
    while (this.#uncompared.length > 0 && performance.now() < deadlineMs - SNAPSHOT_MS_MAX / 2)
      await reading(target, () => this.#compareSome(snapshot));
    await this.#readContents(snapshot, deadlineMs);
  }

  /** Returns a note if the objects may not be those of the snapshot. */
  async write(): Promise<string[]> {
    const [{ state, probe }, { method, text, visibility }] = [this.#parts, this.#version];
    const isLate = this.#uncompared.length > 0 || [...this.#changed.values()].includes(undefined);
    await this.#writeContents();
    if (method === 'unwatched') {
      state.summarize({ largeObjects: text, largeObjectsSeen: '' });
      return [LARGE_OBJECT_DEVIATIONS.unwatched];
    }
    const isOvertaken = isLate && (await readObjectsVersion(probe.client)).text !== text;
    state.summarize({ largeObjects: isOvertaken ? '' : text, largeObjectsSeen: visibility });
    return isOvertaken ? [LARGE_OBJECT_DEVIATIONS.overtaken] : [];
  }

  /** Each object comes from one snapshot. An unread one that the source has deleted meanwhile stays empty. */
  async #writeContents(): Promise<void> {
    const { snapshots, target: session } = this.#parts;
    const [target, unread] = [session.client, [] as number[]];
    await this.#compareRest();
    if (this.#deleted.length > 0) await session.asPlatform(() => deleteLargeObjects(target, this.#deleted));
    await target.query(
      `SELECT count(CASE WHEN oid IS NULL THEN sign(lo_create(changed)::int8)
         ELSE (SELECT lo_truncate(fd, 0) + lo_close(fd) FROM lo_open(oid, ${INV_WRITE}) AS fd) END)
       FROM unnest($1::oid[]) AS changed LEFT JOIN pg_largeobject_metadata ON changed = oid`,
      [[...this.#changed.keys()]],
    );
    for (const [oid, chunks] of this.#changed) {
      if (chunks === undefined) unread.push(oid);
      else for (const [i, bytes] of chunks.entries()) await target.query(PUT, [oid, i * CHUNK_BYTES, bytes]);
    }
    while (unread.length > 0) {
      const oids = unread.splice(-OBJECTS_AT_ONCE);
      for (const { oid, bytes } of await snapshots.use(undefined, ({ client }) => readChunks(client, oids, 0))) {
        if (bytes.length < CHUNK_BYTES) await target.query(PUT, [oid, 0, bytes]);
        else await snapshots.use(undefined, ({ client }) => copyInChunks(client, target, oid));
      }
    }
  }

  #add(oids: readonly number[]): void {
    for (const oid of oids) this.#changed.set(oid, undefined);
  }

  /** Finds the new and the deleted objects. Returns those that are not known to have changed. */
  async #list(source: Client): Promise<number[]> {
    const wanted = new Set((await ask<{ oid: number }>(source, `SELECT oid ${READABLE}`)).map(({ oid }) => oid));
    const own = new Set(await listLargeObjects(this.#parts.target.client));
    this.#add([...wanted].filter((oid) => !own.has(oid)));
    this.#deleted = [...own].filter((oid) => !wanted.has(oid));
    return [...wanted].filter((oid) => !this.#changed.has(oid));
  }

  async #compareSome(source: Client): Promise<void> {
    const [{ size }, startedAtMs] = [this.#portion, performance.now()];
    this.#add(await differing(source, this.#parts.target, DIGESTS, this.#uncompared.splice(-size)));
    this.#portion.adapt(size, performance.now() - startedAtMs);
  }

  async #compareRest(): Promise<void> {
    while (this.#uncompared.length > 0) await this.#compareSome(this.#parts.probe.client);
  }

  async #readContents(snapshot: Client, deadlineMs: number): Promise<void> {
    const rest = [...this.#changed.keys()];
    for (let sizeBytes = 0; rest.length > 0;) {
      let unfinished = new Map(rest.splice(0, OBJECTS_AT_ONCE).map((oid) => [oid, [] as Buffer[]]));
      for (let offset = 0; unfinished.size > 0; offset += CHUNK_BYTES) {
        if (sizeBytes > SNAPSHOT_BYTES_MAX || performance.now() > deadlineMs) return;
        const longer = new Map<number, Buffer[]>();
        for (const { oid, bytes } of await readChunks(snapshot, [...unfinished.keys()], offset)) {
          (bytes.length < CHUNK_BYTES ? this.#changed : longer).set(oid, [...unfinished.get(oid)!, bytes]);
          sizeBytes += bytes.length;
        }
        unfinished = longer;
      }
    }
  }
}

async function reading<T>(target: TargetSession, read: () => Promise<T>): Promise<T> {
  await target.begin();
  return read().finally(() => target.run(['ROLLBACK']));
}

async function differing(source: Client, target: TargetSession, text: string, oids: number[]): Promise<number[]> {
  const query = { text, values: [oids] };
  const both = [ask<Digest>(source, query), target.client.query<Digest>(query)] as const;
  await Promise.allSettled(both);
  const [theirs, { rows }] = await Promise.all(both);
  const ours = new Map(rows.map(({ oid, digest }) => [oid, digest]));
  return theirs.flatMap(({ oid, digest }) => (ours.get(oid) === digest ? [] : [oid]));
}

async function copyInChunks(source: Client, target: Client, oid: number): Promise<void> {
  for (let offset = 0; ; offset += CHUNK_BYTES) {
    const [chunk] = await readChunks(source, [oid], offset);
    if (!chunk?.bytes.length) return;
    await target.query(PUT, [oid, offset, chunk.bytes]);
  }
}

function readChunks(
  source: Client,
  oids: readonly number[],
  offset: number,
): Promise<{ oid: number; bytes: Buffer }[]> {
  const text = `SELECT oid, lo_get(oid, $2, ${CHUNK_BYTES}) AS bytes ${READABLE} AND oid = ANY ($1)`;
  return ask(source, { text, values: [oids, offset] });
}
