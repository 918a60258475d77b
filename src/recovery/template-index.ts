/**
 * Rebuilds the lost index of a template, on which all projects of a Postgres version depend. A template never changes
 * after its import, so its layers and the index of one of its branches say all that its index did.
 */
import { crc32 } from 'node:zlib';
import { TEMPLATE_TENANT_ID } from '../api/cluster/attachments.ts';
import { StrataError } from '../base/errors.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import type { RemoteIndex, RemoteLayer } from '../pageserver/remote/remote-index.ts';
import { listTimelineObjects } from '../pageserver/remote/timeline-objects.ts';
import { parseLayer } from '../pageserver/timeline/timeline-index.ts';

/** Returns undefined unless the timeline is a template with a branch among `live`, and has the layers of one import. */
export async function rebuildTemplateIndex(
  store: ObjectStore,
  timelineId: string,
  live: readonly RemoteIndex[],
): Promise<RemoteIndex | undefined> {
  const branch = live.find(
    ({ timeline: { ancestor, startLsn } }) => ancestor?.timelineId === timelineId && ancestor.lsn === startLsn,
  );
  const objects = (await listTimelineObjects(store, TEMPLATE_TENANT_ID, timelineId)).layers;
  if (branch === undefined || new Set(objects.map(({ generation }) => generation)).size !== 1) return undefined;
  const layers: RemoteLayer[] = [];
  for (const { name, fileName, sizeBytes, generation } of objects) {
    const description = parseLayer(fileName, sizeBytes, (reason) => new StrataError('internal', `${name}: ${reason}`));
    layers.push({ description, generation, crc32: crc32(await store.get(name)) });
  }
  const { pgVersion, startLsn, startRecordLsn } = branch.timeline;
  const timeline = {
    ...{ tenantId: TEMPLATE_TENANT_ID, timelineId, pgVersion, ancestor: undefined, isDeleted: false },
    ...{ startLsn, startRecordLsn, diskConsistentLsn: startLsn, diskConsistentRecordLsn: startRecordLsn },
    layers: layers.map(({ description }) => description),
  };
  return { generation: layers[0]!.generation, sequence: 1, timeline, layers };
}
