/**
 * A timeline's index in the object store. It has the timeline's metadata and lists all its layers.
 *
 *   line 1   `strata-remote-index 1 <length of the rest in bytes> <CRC32C of the rest, 8 hex digits>`
 *   rest     JSON: { generation, sequence,     as in the object's name
 *                    timeline,                 as in the local index (timeline-index.ts), with layers: []
 *                    layers: [[file name, bytes, CRC32 as 8 hex digits, generation in the object's name], …] }
 *
 * Invariant: every layer that an index in the store lists is also in the store, until a newer index exists.
 */

import { StrataError } from '../../base/errors.ts';
import { layerFileName } from '../layers/layer-format.ts';
import type { LayerDescription } from '../layers/layer-format.ts';
import {
  decodeChecked,
  encodeChecked,
  parseLayer,
  timelineIndexFromJson,
  timelineIndexToJson,
} from '../timeline/timeline-index.ts';
import type { TimelineIndex, TimelineIndexJson } from '../timeline/timeline-index.ts';
import { layerObjectName } from './object-names.ts';

export interface RemoteIndex {
  readonly generation: number;
  readonly sequence: number;
  /**
   * The uploaded copy of the timeline's local index. The `layers` field below lists the same layers again, with the
   * checksum and generation of each layer's object.
   */
  readonly timeline: TimelineIndex;
  readonly layers: readonly RemoteLayer[];
}

/** Describes a layer that has been uploaded to the object store. */
export interface RemoteLayer {
  readonly description: LayerDescription;
  /** CRC32 (not CRC32C) of the whole object. */
  readonly crc32: number;
  /** The generation of the pageserver that uploaded the layer. */
  readonly generation: number;
}

const MAGIC = 'strata-remote-index';
const VERSION = 1;

interface RemoteIndexJson {
  generation: number;
  sequence: number;
  timeline: TimelineIndexJson;
  layers: [fileName: string, sizeBytes: number, crc32: string, generation: number][];
}

export function encodeRemoteIndex(index: RemoteIndex): Buffer {
  const { generation, sequence, timeline, layers } = index;
  const json: RemoteIndexJson = {
    generation,
    sequence,
    timeline: timelineIndexToJson({ ...timeline, layers: [] }),
    layers: layers.map((layer) => [
      layerFileName(layer.description),
      layer.description.sizeBytes,
      layer.crc32.toString(16).padStart(8, '0'),
      layer.generation,
    ]),
  };
  return encodeChecked(MAGIC, VERSION, json);
}

/** Decodes an index object. Throws `internal` with the object's name if it is corrupt or has an unknown version. */
export function decodeRemoteIndex(bytes: Buffer, name: string): RemoteIndex {
  const damaged = (reason: string): StrataError =>
    new StrataError('internal', `index object ${name} is corrupt: ${reason}`);
  return decodeChecked(bytes, MAGIC, VERSION, damaged, (json) => remoteIndexFromJson(json as RemoteIndexJson, damaged));
}

function remoteIndexFromJson(json: RemoteIndexJson, damaged: (reason: string) => StrataError): RemoteIndex {
  const layers = json.layers.map(([fileName, sizeBytes, crc32, generation]): RemoteLayer => {
    return { description: parseLayer(fileName, sizeBytes, damaged), crc32: parseInt(crc32, 16), generation };
  });
  const timeline = timelineIndexFromJson(json.timeline, damaged);
  return {
    generation: json.generation,
    sequence: json.sequence,
    timeline: { ...timeline, layers: layers.map(({ description }) => description) },
    layers,
  };
}

/** Returns the object name of one of the timeline's layers. */
export function objectNameOf({ tenantId, timelineId }: TimelineIndex, layer: RemoteLayer): string {
  const fileName = layerFileName(layer.description);
  return layerObjectName({ tenantId, timelineId, fileName, generation: layer.generation });
}
