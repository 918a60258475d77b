/** API routes that tell whether the data would survive, schedule drills, and move the object store. */
import type { Finding } from '../../api/v2/monitoring.ts';
import type { CopyReport } from '../../api/v2/storage.ts';
import { StrataError } from '../../base/errors.ts';
import type { Metric } from '../../base/metrics.ts';
import type { ApiScope } from '../routes/serve.ts';
import * as shapes from '../routes/shapes.ts';

/** Implemented by orchestration/admin/copies.ts. */
export interface CopyAdmin {
  report(): Promise<CopyReport>;
  examine(): Promise<Finding[]>;
  readonly drills: DrillAdmin;
}

/** Implemented by orchestration/admin/drills.ts. */
export interface DrillAdmin {
  /** Null ends the drills. */
  schedule(intervalMs: number | null): void;
  /** Records a drill that ran elsewhere. Throws `conflict` if it read another store, or a copy of this one. */
  record(objectStoreId: string, location: string, error: string | undefined): void;
  metrics(): Metric[];
}

/** Implemented by platform/store/store-move.ts. */
export interface StoreMover {
  /** Resolves to the ID of the operation, which continues in the background. */
  begin(location: string, encrypts: boolean): Promise<string>;
}

export function registerCopies({ serve, control }: ApiScope, copies: CopyAdmin, mover: StoreMover | undefined): void {
  serve('GET /copies', () => copies.report());
  serve('PUT /drill_schedule', ({ body: { interval_seconds: seconds } }) => {
    copies.drills.schedule(seconds === null ? null : seconds * 1000);
    return { interval_seconds: seconds };
  });
  serve('POST /drills', ({ body }) => {
    copies.drills.record(body.object_store_id, body.location, body.error);
    return {};
  });
  serve('POST /object_store/move', async ({ body }) => {
    if (mover === undefined)
      throw new StrataError('not-implemented', 'a cluster already has a bucket, and cannot move to another one');
    const id = await mover.begin(body.location, body.encrypt ?? true);
    return { operation: shapes.operation(control.context.metadata.byId('operations', id)!) };
  });
}
