/**
 * The control plane's side of `strata import --pgdata`. The directory is uploaded to a pageserver before its project
 * exists. The new project is then pinned to that pageserver until the import ends.
 */
import { randomUUID } from 'node:crypto';
import type { Storage } from '../../api/control.ts';
import type { Upload, UploadEntry } from '../../api/v2/tools.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { AttachmentTable } from '../pageservers/attachment-table.ts';
import type { ClusterPageservers } from '../pageservers/cluster-pageservers.ts';
import type { UploadService } from './upload-service.ts';

interface OpenUpload {
  readonly node: ClusterNode;
  /** Path of the uploaded data directory on the pageserver's host. */
  readonly directory: string;
  readonly expiry: NodeJS.Timeout;
  readonly remove: () => Promise<void>;
}

const PREFIX = '/uploads/';
const IDLE_MS = 10 * 60_000;

export class Uploads {
  readonly #pageservers: ClusterPageservers;
  readonly #attachments: AttachmentTable;
  /**
   * Open uploads, by `data_directory`. An import removes its upload from this map, so that its files can no longer
   * change.
   */
  readonly #open = new Map<string, OpenUpload>();

  constructor(pageservers: ClusterPageservers, attachments: AttachmentTable) {
    this.#pageservers = pageservers;
    this.#attachments = attachments;
  }

  async begin(): Promise<Upload> {
    const byNode = Map.groupBy(this.#attachments.rows.values(), (row) => row.node_id);
    const load = ({ name }: ClusterNode): number => byNode.get(name)?.length ?? 0;
    const node = this.#pageservers.up().reduce((best, each) => (load(each) < load(best) ? each : best));
    const id = randomUUID();
    const created = Promise.withResolvers<string>();
    const released = Promise.withResolvers<void>();
    const use = (path: string): Promise<void> => {
      created.resolve(path);
      return released.promise;
    };
    const removed = serviceOf(node)
      .hold(id, use)
      .catch(created.reject)
      .finally(() => void this.#open.delete(PREFIX + id));
    const remove = (): Promise<void> => {
      released.resolve();
      return removed;
    };
    const directory = await created.promise;
    const expiry = setTimeout(() => void this.discard(id), IDLE_MS).unref();
    this.#open.set(PREFIX + id, { node, directory, expiry, remove });
    return { id, data_directory: PREFIX + id };
  }

  async write(id: string, entries: readonly UploadEntry[]): Promise<void> {
    await serviceOf(this.#get(PREFIX + id).node).write(id, entries);
  }

  async discard(id: string): Promise<void> {
    const upload = this.#open.get(PREFIX + id);
    this.#open.delete(PREFIX + id);
    await upload?.remove();
  }

  /**
   * Changes `storage` so that it imports only data directories that were uploaded through the API. A caller therefore
   * cannot read any other directory of a pageserver's host.
   */
  redirectImports(storage: Storage): void {
    const importTimeline = storage.importTimeline.bind(storage);
    storage.inspectImport = async (name) => {
      const { node, directory } = this.#get(name);
      return this.#pageservers.clientOf(node).inspectImport(directory).catch(hidePath(directory));
    };
    storage.importTimeline = async (timeline) => {
      const { tenantId, dataDirectory: name } = timeline;
      const { node, directory, remove } = this.#get(name);
      this.#open.delete(name);
      try {
        await this.#pageservers.move(tenantId, node.name);
        return await importTimeline({ ...timeline, dataDirectory: directory }).catch(hidePath(directory));
      } finally {
        await remove();
        if (this.#attachments.rows.has(tenantId)) this.#attachments.setPinned(tenantId, false);
      }
    };
  }

  #get(name: string): OpenUpload {
    const upload = this.#open.get(name);
    if (upload === undefined) {
      throw new StrataError(
        'bad-request',
        `${name} is not an upload, or was interrupted: run "strata import --pgdata"`,
      );
    }
    upload.expiry.refresh();
    return upload;
  }
}

function serviceOf(node: ClusterNode) {
  return node.invocations.service<UploadService>('uploads');
}

function hidePath(directory: string): (error: unknown) => never {
  return (error) => {
    const { code, message } = toStrataError(error);
    throw new StrataError(code, message.replaceAll(directory, 'PGDATA'), { cause: error });
  };
}
