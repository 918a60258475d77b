/** Divides a range of history into commit windows that fit in memory. */
import type { HistoryRange } from '../../../api/history/commits.ts';
import { CatalogHistory, type Catalogs, type DatabaseTest } from './catalog-history.ts';
import { CommitWindow, WindowTooLarge } from './commit-window.ts';
import type { HistoryScan } from './history-scan.ts';

export interface CatalogWindow extends Catalogs {
  readonly window: CommitWindow;
}

/** A commit takes about 40 bytes, and several times that if it has applied changes of a followed source. */
export const WINDOW_COMMITS_MAX = 2 ** 18;
const GROWTH = 16;

/** Yields the windows with their catalogs, newest first. The first has up to `firstCount` commits, and they grow. */
export async function* readWindows(
  scan: HistoryScan,
  { fromLsn, toLsn }: Pick<HistoryRange, 'fromLsn' | 'toLsn'>,
  firstCount: number,
  isWanted: DatabaseTest,
): AsyncGenerator<CatalogWindow> {
  for (let [count, growth] = [firstCount, GROWTH]; ;) {
    try {
      const window = await CommitWindow.read(scan, { fromLsn, toLsn }, count);
      if (window === undefined) return;
      yield { window, ...(await CatalogHistory.read(scan, window, isWanted)) };
      if (window.lsns.length < count) return;
      [toLsn, count] = [window.lsns[0]! - 1, Math.min(count * growth, WINDOW_COMMITS_MAX)];
    } catch (error) {
      if (!(error instanceof WindowTooLarge)) throw error;
      [count, growth] = [Math.ceil(error.commitCount / GROWTH), 2];
    }
  }
}
